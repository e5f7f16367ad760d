// SPDX-License-Identifier: Apache-2.0
// Values, ages and times of day, as the gateway's page says them.

import { unit } from "./format.js";

const MINUTE = 60_000;
const DAY = 24 * 60 * MINUTE;

const two = (value) => String(value).padStart(2, "0");

/** A number with three digits, or all before the point. */
export function digits(value) {
  const size = Math.abs(value);
  const rounded = size >= 100 ? Math.round(value) : Number(value.toPrecision(3));
  const text = size >= 1e9 || (size > 0 && size < 1e-3) ? value.toExponential(2) : count(rounded);
  return text.replace("-", "−");
}

/** A number with all digits that a device can have measured: rounded to three, 49.96 is not below 50. */
export const exact = (value) => (Number.isInteger(value) ? count(value) : String(Number(value.toPrecision(7)))).replace("-", "−");

/** A number with commas between thousands. `toLocaleString` takes too long for a thousand values. */
export const count = (value) => (Math.abs(value) < 1000 ? String(value) : String(value).replace(/\B(?=(\d{3})+$)/g, ","));

/** Whether a value switches, as on and off do, so that its curve has steps and no lowest point. */
export const switches = (value) => typeof value.value === "boolean" || typeof value.value === "string";

/** A value without its unit; `found` is another one of the same kind, such as the last before a silence. */
export function shown(value, found = value.value) {
  if (found === null || found === undefined) return "–";
  if (typeof found === "string") return found;
  if (typeof value.value === "boolean") return found ? "on" : "off";
  return digits(found);
}

export const measured = (value, found) => `${shown(value, found)} ${unit(value.unit)}`.trim();

/** The time of day, with the date if it is another day's. */
export function clock(time, now = time) {
  const date = new Date(time);
  const text = `${two(date.getHours())}:${two(date.getMinutes())}`;
  if (Math.abs(now - time) < DAY / 2 || date.toDateString() === new Date(now).toDateString()) return text;
  return `${date.toLocaleDateString("en", { day: "numeric", month: "short" })}, ${text}`;
}

/** How long something has lasted. */
export function ago(milliseconds) {
  const seconds = Math.max(0, Math.round(milliseconds / 1000));
  if (seconds < 60) return `${seconds} s`;
  if (seconds < 3600) return `${Math.floor(seconds / 60)} min`;
  if (seconds < 172_800) return `${Math.floor(seconds / 3600)} h`;
  return `${Math.floor(seconds / 86_400)} days`;
}

export function percent(share) {
  if (share > 0 && share < 0.001) return "< 0.1 %";
  return `${share < 0.1 ? Number((100 * share).toFixed(1)) : Math.round(100 * share)} %`;
}

/** The value below which half of these are. */
export function middle(values) {
  return values.toSorted((a, b) => a - b)[Math.floor((values.length - 1) / 2)];
}
