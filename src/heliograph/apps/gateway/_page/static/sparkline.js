// SPDX-License-Identifier: Apache-2.0
// Draws a value's history as an SVG sparkline, with any alarm limits that are close to it.

import { s } from "./dom.js";
import { isDiscrete } from "./value_format.js";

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
        const distance = Math.max(low - limit, limit - high, 0);
        return distance < MAX_LIMIT_DISTANCE * Math.max(high - low, Math.abs(limit) * MIN_RELATIVE_SPAN);
    });
}

/** Draws a sparkline. With `area`, the area below the line is filled. */
export function sparkline(value, { area = false } = {}) {
    const points = value.curve;
    const readings = points.filter((point) => point !== null);
    const attributes = {
        class: value.alarm ? "spark alarm" : "spark",
        viewBox: `0 0 100 ${HEIGHT}`,
        preserveAspectRatio: "none",
        "aria-hidden": "true",
    };
    if (!readings.length) return s("svg", attributes);
    const limits = limitsNear(value, Math.min(...readings), Math.max(...readings));
    const min = Math.min(...readings, ...limits);
    const max = Math.max(...readings, ...limits);
    // A meter's total only grows by a tiny fraction, but that slope is not noise.
    const minSpan =
        value.total || isDiscrete(value)
            ? 0
            : Math.max(MIN_RELATIVE_SPAN * Math.max(-min, max), MIN_SPANS[value.unit] ?? 0);
    const span = Math.max(max - min, minSpan);
    const low = (min + max - span) / 2;
    const x = (index) => ((100 * index) / Math.max(1, points.length - 1)).toFixed(1);
    const y = (reading) => (span ? HEIGHT - 1 - ((HEIGHT - 2) * (reading - low)) / span : HEIGHT / 2).toFixed(1);
    const isStepChart = isDiscrete(value);
    let path = "";
    let areaPath = "";
    let segmentStart = null;
    points.forEach((point, index) => {
        if (point === null) return;
        if (segmentStart === null) path += `M${x(index)} ${y(point)}`;
        else path += isStepChart ? `H${x(index)}V${y(point)}` : `L${x(index)} ${y(point)}`;
        segmentStart ??= index;
        if ((points[index + 1] ?? null) !== null) return;
        path += "h0.01"; // makes an isolated point visible
        if (area) areaPath += `${path.slice(path.lastIndexOf("M"))}V${HEIGHT}H${x(segmentStart)}Z`;
        segmentStart = null;
    });
    return s(
        "svg",
        attributes,
        area && s("path", { class: "area", d: areaPath }),
        limits.map((limit) => s("line", { class: "limit", x1: 0, x2: 100, y1: y(limit), y2: y(limit) })),
        s("path", { class: "line", d: path }),
    );
}
