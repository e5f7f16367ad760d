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
    this.limit = s("line", { class: "limit", x1: 0, x2: WIDTH });
    this.line = s("path", { class: "line" });
    this.element = s(
      "svg",
      { class: "spark", viewBox: `0 0 ${WIDTH} ${HEIGHT}`, preserveAspectRatio: "none", "aria-hidden": "true" },
      this.limit,
      this.line,
    );
  }

  /** Draws values with the newest on the right. `steps` draws a step chart, for discrete values such as on and off. */
  draw(values, { limit = null, steps = false } = {}) {
    const slots = Math.max(MIN_SLOTS, values.length);
    const known = values.filter((value) => value !== null);
    const all = limit === null ? known : [...known, limit];
    const min = Math.min(...all);
    const span = Math.max(...all) - min;
    const y = (value) => (span ? HEIGHT - PADDING - ((value - min) / span) * (HEIGHT - 2 * PADDING) : HEIGHT / 2);
    const x = (index) => WIDTH - ((values.length - 1 - index) / (slots - 1)) * WIDTH;
    let path = "";
    let pen = false;
    values.forEach((value, index) => {
      if (value === null) {
        pen = false;
        return;
      }
      const there = `${x(index).toFixed(1)} ${y(value).toFixed(1)}`;
      if (!pen) path += `M${there}`;
      else path += steps ? `H${x(index).toFixed(1)}V${y(value).toFixed(1)}` : `L${there}`;
      pen = true;
    });
    this.line.setAttribute("d", path);
    this.limit.toggleAttribute("hidden", limit === null);
    if (limit !== null) {
      this.limit.setAttribute("y1", y(limit));
      this.limit.setAttribute("y2", y(limit));
    }
  }
}
