// SPDX-License-Identifier: Apache-2.0
// Human-readable formatting of numbers, times and units.

// UCUM codes with a different conventional symbol. Other codes only lose their multiplication dot, as in kW.h.
const UNITS = { Cel: "°C", "[degF]": "°F", deg: "°", "%": "%", 1: "", "m3/h": "m³/h", m3: "m³", m2: "m²", Ohm: "Ω", "{revolutions}/min": "rpm" };

/** Formats a UCUM unit. Annotations such as {request} are omitted, because the metric's name already conveys them. */
export function unit(code) {
  return /^\{.*\}$/.test(code) ? "" : (UNITS[code] ?? code.replace(/(?<=[A-Za-z])\.(?=[A-Za-z])/g, ""));
}

/** Formats a number with `digits` significant digits, avoiding an exponent where possible. */
export function number(value, digits = 4) {
  if (value === null || value === undefined) return "–";
  if (!Number.isFinite(value)) return String(value);
  if (Number.isInteger(value) && Math.abs(value) < 1e15) return value.toLocaleString("en", { useGrouping: value > 9999 });
  const size = Math.abs(value);
  if (size >= 1e6 || (size > 0 && size < 1e-4)) return value.toExponential(2);
  return String(Number(value.toPrecision(digits)));
}

/** Formats a duration given in nanoseconds. */
export function duration(nanoseconds) {
  const size = Math.abs(nanoseconds);
  if (size < 1e3) return `${number(nanoseconds, 3)} ns`;
  if (size < 1e6) return `${number(nanoseconds / 1e3, 3)} µs`;
  if (size < 1e9) return `${number(nanoseconds / 1e6, 3)} ms`;
  return `${number(nanoseconds / 1e9, 3)} s`;
}

/** Formats a value with its unit, scaling seconds and bytes to a suitable prefix such as ms or MiB. */
export function measured(value, code) {
  if (value === null || value === undefined) return "–";
  if (code === "s") return duration(value * 1e9);
  if (code === "ns") return duration(value);
  if (code === "By") {
    if (value >= 2 ** 20) return `${number(value / 2 ** 20, 3)} MiB`;
    if (value >= 2 ** 10) return `${number(value / 2 ** 10, 3)} KiB`;
    return `${number(value)} B`;
  }
  return `${number(value)} ${unit(code)}`.trim();
}

function zeroPad(value, width = 2) {
  return String(value).padStart(width, "0");
}

/** Formats a Unix timestamp in milliseconds as the local time of day. */
export function clock(milliseconds) {
  const time = new Date(milliseconds);
  if (Number.isNaN(time.getTime())) return "";
  return `${zeroPad(time.getHours())}:${zeroPad(time.getMinutes())}:${zeroPad(time.getSeconds())}.${zeroPad(time.getMilliseconds(), 3)}`;
}

/** Returns the date to put before a time of day, such as "Jan 7 ", or an empty string for today. */
export function datePrefix(milliseconds) {
  const time = new Date(milliseconds);
  if (time.toDateString() === new Date().toDateString()) return "";
  return `${time.toLocaleDateString("en", { month: "short", day: "numeric" })} `;
}

/** Formats a timestamp to the minute, with its date unless that is today. */
export function minuteTime(milliseconds) {
  return datePrefix(milliseconds) + clock(milliseconds).slice(0, "hh:mm".length);
}

/** Formats a timestamp for a list's column, in which another day's date takes the space of the seconds. */
export function listTime(milliseconds) {
  return datePrefix(milliseconds) ? minuteTime(milliseconds) : clock(milliseconds);
}

/** Formats an attribute value: strings as they are, anything else as JSON. */
export function plain(value) {
  return typeof value === "string" ? value : JSON.stringify(value);
}

/** Returns the trace ID in a request's key, which also has a span ID if the trace has several requests. */
export function traceIdOf(key) {
  return key.split(".")[0];
}

/** `1 span`, `2 spans`. */
export function plural(count, one, many = `${one}s`) {
  return `${count} ${Number(count) === 1 ? one : many}`;
}

/** Abbreviates a name such as `node@host` to at most ten characters of the part before the `@`. */
export function short(name) {
  const part = name.split("@")[0] || name;
  return part.length > 10 ? `${part.slice(0, 9)}…` : part;
}

/** Removes the module from the exception class at the start of a failure, which leaves more space for its message. */
export function withoutModule(failure) {
  return failure.replace(/^(?:[a-z_]\w*\.)+(?=[A-Z][\w.]*(?::|$))/, "");
}

/** Formats a failure for display. It is labeled as a guess unless the request's own span recorded it. */
export function describeFailure(failure, isPossibleCause) {
  const error = /^[45]\d\d$/.test(failure) ? `HTTP ${failure}` : failure;
  return isPossibleCause ? `possible cause: ${error}` : error;
}

const SEVERITIES = ["", "trace", "debug", "info", "warn", "error", "fatal"];

/** Returns the name of an OpenTelemetry severity number (1 to 24). */
export function severity(level) {
  return SEVERITIES[Math.min(6, Math.floor((Math.max(0, level) + 3) / 4))];
}
