// SPDX-License-Identifier: Apache-2.0
// Draws a value's history as an SVG sparkline, with any alarm limits that are close to it.

import { s } from "./dom.js";
import { switches } from "./words.js";

const HEIGHT = 30;
// A limit is only drawn within this multiple of the chart's range, because a distant one would flatten the line.
const MAX_LIMIT_DISTANCE = 1.2;
// A chart spans at least this fraction of its values' magnitude, so that noise looks flat. For a 50 Hz grid, that is 1 Hz.
const MIN_RELATIVE_SPAN = 0.02;
// Near zero, noise is large compared to the value, so common units also have an absolute minimum.
const MIN_SPANS = { Cel: 1, "°C": 1, "%": 1, W: 10, kW: 0.01, A: 0.1, V: 0.1 };

function limitsNear(value, low, high) {
  return [value.below, value.above].filter((limit) => {
    if (limit === null || limit === undefined) return false;
    const away = Math.max(low - limit, limit - high, 0);
    return away < MAX_LIMIT_DISTANCE * Math.max(high - low, Math.abs(limit) * 0.02);
  });
}

/** Draws a sparkline. With `area`, the area below the line is filled. */
export function curve(value, { area = false } = {}) {
  const points = value.curve;
  const known = points.filter((each) => each !== null);
  const picture = { class: "spark", viewBox: `0 0 100 ${HEIGHT}`, preserveAspectRatio: "none", "aria-hidden": "true" };
  if (!known.length) return s("svg", picture);
  const near = limitsNear(value, Math.min(...known), Math.max(...known));
  const [least, most] = [Math.min(...known, ...near), Math.max(...known, ...near)];
  // A meter's total only grows by a tiny fraction, but that slope is not noise.
  const floor = value.total || switches(value) ? 0 : Math.max(MIN_RELATIVE_SPAN * Math.max(-least, most), MIN_SPANS[value.unit] ?? 0);
  const span = Math.max(most - least, floor);
  const low = (least + most - span) / 2;
  const x = (index) => ((100 * index) / Math.max(1, points.length - 1)).toFixed(1);
  const y = (each) => (span ? HEIGHT - 1 - ((HEIGHT - 2) * (each - low)) / span : HEIGHT / 2).toFixed(1);
  const steps = switches(value);
  let path = "";
  let filled = "";
  let begin = null;
  points.forEach((each, index) => {
    if (each === null) return;
    if (begin === null) path += `M${x(index)} ${y(each)}`;
    else path += steps ? `H${x(index)}V${y(each)}` : `L${x(index)} ${y(each)}`;
    begin ??= index;
    if ((points[index + 1] ?? null) !== null) return;
    path += "h0.01"; // makes an isolated point visible
    if (area) filled += `${path.slice(path.lastIndexOf("M"))}V${HEIGHT}H${x(begin)}Z`;
    begin = null;
  });
  return s(
    "svg",
    picture,
    area && s("path", { class: "area", d: filled }),
    near.map((each) => s("line", { class: "limit", x1: 0, x2: 100, y1: y(each), y2: y(each) })),
    s("path", { class: "line", d: path }),
  );
}
