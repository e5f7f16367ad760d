// SPDX-License-Identifier: Apache-2.0
// The attribute table of a span or log event, and stack traces whose library frames can be expanded.

import { h } from "./dom.js";
import { number, plain, plural } from "./format.js";

export const STACK = "exception.stacktrace";
// A line such as "(2 frames of flask)", and the locations of those frames.
const FOLDED_FRAMES = /^([ |]*\(\d+ frames? of .*)\n?((?:[ |]*· .*\n?)*)/gm;
const VISIBLE_STACK_LINES = 4;

/** Removes the locations of library frames from a stack trace, and with `entirely`, the lines that summarize them too. */
export function withoutFoldedFrames(stack, entirely = false) {
  return stack.replaceAll(FOLDED_FRAMES, entirely ? "" : "$1\n");
}

function foldedFrames(label, frames) {
  return frames.length ? h("details", { class: "library" }, h("summary", {}, label), frames) : h("p", { class: "library" }, label);
}

function stackTrace(stack) {
  // Splitting yields the text before a fold, followed by the fold's two groups.
  const parts = stack.split(FOLDED_FRAMES);
  const nodes = [parts[0]];
  for (let index = 1; index < parts.length; index += 3) {
    const [summary, locations, followingText] = parts.slice(index, index + 3);
    nodes.push(foldedFrames(summary, locations), followingText);
  }
  return nodes;
}

/** Returns the text for the marker that follows a span's events if some were omitted, or null for a real event. */
export function omittedEventsNote({ name, attributes: { count } }) {
  return name === "…" && count ? `${plural(number(count), "more event")} not shown` : null;
}

export function attributeTable(attributes) {
  const entries = Object.entries(attributes);
  if (!entries.length) return h("p", { class: "quiet" }, "no attributes");
  const row = ([key, value]) => [h("dt", {}, key), h("dd", {}, key === STACK ? stackTrace(plain(value)) : plain(value))];
  return h("dl", { class: "attributes" }, entries.map(row));
}

/** Renders a stack trace, given as `[kind, text]` pairs with the failing line first. */
export function failedCode(lines) {
  const groups = [];
  for (const [kind, text] of lines) {
    if (kind === "folded") groups.at(-1).frames.push(h("p", { class: "code" }, text));
    else groups.push({ kind, text, frames: [] });
  }
  const elements = groups.map(({ kind, text, frames }) => (kind === "library" ? foldedFrames(text, frames) : h("p", { class: kind }, text)));
  // More visible lines would push the failed span below the fold.
  const rest = elements.length > VISIBLE_STACK_LINES + 1 ? elements.splice(VISIBLE_STACK_LINES) : [];
  return h("div", { class: "stack" }, elements, rest.length ? h("details", {}, h("summary", {}, `${rest.length} more lines`), rest) : null);
}
