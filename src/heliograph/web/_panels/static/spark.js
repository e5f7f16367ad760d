// SPDX-License-Identifier: Apache-2.0
// A sparkline, scaled so that the minimum is at the bottom and the maximum at the top.

import { s } from "./dom.js";

const WIDTH = 100;
const HEIGHT = 20;
const PADDING = 2;
// With fewer values than this, the line doesn't fill the width and is right-aligned.
const MIN_SLOTS = 16;

export class Spark {
  constructor() {
    this.line = s("path", { class: "line" });
    const attributes = { class: "spark", viewBox: `0 0 ${WIDTH} ${HEIGHT}`, preserveAspectRatio: "none", "aria-hidden": "true" };
    this.element = s("svg", attributes, this.line);
  }

  /** Draws values with the newest on the right. A null leaves a gap. */
  draw(values) {
    const slots = Math.max(MIN_SLOTS, values.length);
    const numbers = values.filter((value) => value !== null);
    const min = Math.min(...numbers);
    const range = Math.max(...numbers) - min;
    const x = (index) => WIDTH - ((values.length - 1 - index) / (slots - 1)) * WIDTH;
    const y = (value) => (range ? HEIGHT - PADDING - ((value - min) / range) * (HEIGHT - 2 * PADDING) : HEIGHT / 2);
    const commands = values.map((value, index) => {
      if (value === null) return "";
      const startsSegment = index === 0 || values[index - 1] === null;
      return `${startsSegment ? "M" : "L"}${x(index).toFixed(1)} ${y(value).toFixed(1)}`;
    });
    this.line.setAttribute("d", commands.join(""));
  }
}
