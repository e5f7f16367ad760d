// SPDX-License-Identifier: Apache-2.0
// Formatting for values, durations and times of day.

import { unit } from "./format.js";

const MINUTE = 60_000;
const DAY = 24 * 60 * MINUTE;

const padToTwoDigits = (value) => String(value).padStart(2, "0");

/** Formats a number with four significant digits, enough to distinguish 50.02 Hz from 50, or as an integer from 1,000 up. */
export function formatNumber(value) {
    const magnitude = Math.abs(value);
    const rounded = magnitude >= 1000 ? Math.round(value) : Number(value.toPrecision(4));
    const text =
        magnitude >= 1e12 || (magnitude > 0 && magnitude < 1e-3) ? value.toExponential(2) : formatCount(rounded);
    return text.replace("-", "−");
}

/** The name to show for a value. */
export const label = (value) => value.label ?? value.name;

/** Formats a number in full. One without a unit gets no thousands separators, because it may be a serial number. */
export function formatExact(number, unitCode) {
    // Twelve digits hold any scaled 32-bit value, and omit the rounding error of a sum such as 2.3 - 0.2.
    const text = String(Number.isInteger(number) ? number : Number(number.toPrecision(12)));
    return (unitCode ? text.replace(/\d+/, (digits) => formatCount(Number(digits))) : text).replace("-", "−");
}

/** Adds thousands separators. `toLocaleString` is too slow for a thousand values. */
export const formatCount = (value) =>
    Math.abs(value) < 1000 ? String(value) : String(value).replace(/\B(?=(\d{3})+$)/g, ",");

/** Whether a value is discrete (a boolean or a label), so that it has a step chart. */
export const isDiscrete = (value) => typeof value.value === "boolean" || typeof value.value === "string";

/** Formats a value without its unit. Pass `reading` to format another reading of it, such as a typical one. */
export function formatValue(value, reading = value.value) {
    if (reading === null || reading === undefined) return "–";
    if (typeof reading === "string") return reading;
    if (typeof value.value === "boolean") return reading ? "on" : "off";
    // An exponent would hide most digits of a serial number.
    return Number.isSafeInteger(reading) ? formatExact(reading, value.unit) : formatNumber(reading);
}

export const formatWithUnit = (value, reading) => `${formatValue(value, reading)} ${unit(value.unit)}`.trim();

/** Formats a time of day, with the date if it is on another day and at least 12 hours away. */
export function formatTime(time, now = time) {
    const date = new Date(time);
    const text = `${padToTwoDigits(date.getHours())}:${padToTwoDigits(date.getMinutes())}`;
    if (Math.abs(now - time) < DAY / 2 || date.toDateString() === new Date(now).toDateString()) return text;
    return `${date.toLocaleDateString("en", { day: "numeric", month: "short" })}, ${text}`;
}

/** Formats a duration in its largest unit. */
export function formatAge(milliseconds) {
    const seconds = Math.max(0, Math.round(milliseconds / 1000));
    if (seconds < 60) return `${seconds} s`;
    if (seconds < 3600) return `${Math.floor(seconds / 60)} min`;
    if (seconds < 172_800) return `${Math.floor(seconds / 3600)} h`;
    return `${Math.floor(seconds / 86_400)} days`;
}

export function formatPercent(share) {
    if (share > 0 && share < 0.001) return "< 0.1 %";
    return `${share < 0.1 ? Number((100 * share).toFixed(1)) : Math.round(100 * share)} %`;
}

/** Returns the lower median. */
export function median(values) {
    return values.toSorted((a, b) => a - b)[Math.floor((values.length - 1) / 2)];
}
