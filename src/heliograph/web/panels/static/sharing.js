// SPDX-License-Identifier: Apache-2.0
// Sharing a trace: copies a permalink, or a Markdown summary for a ticket, to the clipboard.

import { STACK, withoutFoldedFrames } from "./attributes.js";
import { h, say } from "./dom.js";
import { duration, plain, severity } from "./format.js";

const PREFIX = "#trace=";
// Links with these host names don't work on other machines.
const LOCAL = /^(localhost|127\.[\d.]+|\[::1\])$/;

/** Returns the trace ID in the page's URL, or null. */
export function linked() {
  return location.hash.startsWith(PREFIX) ? decodeURIComponent(location.hash.slice(PREFIX.length)) : null;
}

/** Puts a trace ID in the page's URL. */
export function link(id) {
  history.replaceState(null, "", PREFIX + encodeURIComponent(id));
}

function copy(text) {
  // `navigator.clipboard` is only available over HTTPS and on localhost.
  const before = document.activeElement;
  const field = h("textarea", { class: "skip" }, text);
  document.body.append(field);
  field.select();
  document.execCommand("copy");
  field.remove();
  before.focus({ preventScroll: true });
}

/** Formats attributes one per line. A stack trace that several spans or log events share is only included once. */
function attributeLines(attributes, known) {
  return Object.entries(attributes).flatMap(([key, value]) => {
    if (key !== STACK) return [`${key}: ${plain(value)}`];
    const own = withoutFoldedFrames(plain(value), true); // library frames differ between spans
    if (known.has(own)) return [];
    known.add(own);
    return withoutFoldedFrames(plain(value)).split("\n");
  });
}

function spanLines({ span, depth }, logs, known) {
  const failed = span.status === "error" ? `  error ${span.message}` : "";
  const indented = (lines, by) => lines.map((line) => "  ".repeat(by) + line);
  const section = (name, attributes) => [name, ...indented(attributeLines(attributes, known), 1)];
  const said = logs.filter((log) => log.span === span.id);
  const lines = [
    ...attributeLines(span.attributes, known),
    ...span.events.flatMap((each) => section(`${each.name} at ${duration(each.at)}`, each.attributes)),
    ...said.flatMap((log) => section(`${severity(log.severity)} ${log.name || plain(log.body)}`, log.attributes)),
  ];
  return [...indented([`${span.name}  ${duration(span.took)}${failed}`], depth), ...indented(lines, depth + 1)];
}

/** Formats a trace as Markdown. Names and messages go in a code block, so that they can't be interpreted as markup. */
function toMarkdown(trace, groups) {
  const known = new Set();
  const lines = groups
    .flatMap(({ rows: [row], label, count }) =>
      count > 1 ? [`${"  ".repeat(row.depth)}${count} × ${label}`] : spanLines(row, trace.logs ?? [], known),
    )
    .join("\n");
  const fence = "`".repeat(1 + Math.max(2, ...(lines.match(/`+/g) ?? []).map((run) => run.length)));
  const address = LOCAL.test(location.hostname) ? [] : [location.href];
  const about = `${new Date(trace.at).toISOString()}, ${duration(trace.took)}, from ${trace.from}, trace ${trace.id}`;
  const request = [trace.name, trace.about].filter(Boolean).join(", ").replaceAll("\n", " ");
  return [about, ...address, "", fence, request, lines, fence, ""].join("\n");
}

/** Renders the copy buttons. `groups` holds the trace's rows, with runs of similar spans grouped. */
export function sharing(trace, groups) {
  const said = h("span", { class: "quiet", role: "status" });
  const linkMessage = LOCAL.test(location.hostname)
    ? "Only this machine can open the link. Copy as text works everywhere."
    : "Link copied. It works for an hour, and for a day if the request failed or was slow.";
  function button(label, text, words) {
    const onclick = () => {
      link(trace.id);
      copy(text());
      say(said, words);
    };
    return h("button", { type: "button", onclick }, label);
  }
  return h(
    "p",
    { class: "links" },
    button("Copy link", () => location.href, linkMessage),
    button("Copy as text", () => toMarkdown(trace, groups), "Copied."),
    said,
  );
}
