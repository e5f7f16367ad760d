// SPDX-License-Identifier: Apache-2.0
// Sharing a trace: copies a permalink, or a Markdown summary for a ticket, to the clipboard.

import { omittedEventsNote, STACK, withoutFoldedFrames } from "./attributes.js";
import { h, say } from "./dom.js";
import { duration, plain, plural, severity, traceIdOf } from "./format.js";

const TRACE_PREFIX = "#trace=";
// Links with these host names don't work on other machines.
const LOCAL_HOST = /^(localhost|127\.[\d.]+|\[::1\])$/;

/** Returns the trace ID in the page's URL, or null. */
export function linkedTraceId() {
  return location.hash.startsWith(TRACE_PREFIX) ? new URLSearchParams(location.hash.slice(1)).get("trace").toLowerCase() : null;
}

/** Puts a trace ID in the page's URL. */
export function putTraceInUrl(id) {
  history.replaceState(null, "", TRACE_PREFIX + encodeURIComponent(id));
}

/** Returns a URL without the credentials of HTTP Basic authentication, and without a token at the end of its path. */
function withoutCredentials(url, trace) {
  const path = trace.url_has_token ? url.pathname.replace(/[^/]+\/$/, "") : url.pathname;
  return url.origin + path + url.search + url.hash;
}

/** Copies text to the clipboard, and returns whether the browser allowed it. */
function copy(text) {
  // `navigator.clipboard` is only available over HTTPS and on localhost.
  const focused = document.activeElement;
  const field = h("textarea", { class: "skip" }, text);
  document.body.append(field);
  field.select();
  const succeeded = document.execCommand("copy");
  field.remove();
  focused.focus({ preventScroll: true });
  return succeeded;
}

function indent(lines, depth) {
  return lines.map((line) => "  ".repeat(depth) + line);
}

/** Formats attributes one per line. A stack trace that several spans or log events share is only included once. */
function attributeLines(attributes, seenStacks) {
  return Object.entries(attributes).flatMap(([key, value]) => {
    if (key !== STACK) return [`${key}: ${plain(value)}`];
    const applicationFrames = withoutFoldedFrames(plain(value), true); // library frames differ between spans
    if (seenStacks.has(applicationFrames)) return [];
    seenStacks.add(applicationFrames);
    return withoutFoldedFrames(plain(value)).split("\n");
  });
}

function section(heading, attributes, seenStacks) {
  return [heading, ...indent(attributeLines(attributes, seenStacks), 1)];
}

function logLines(log, seenStacks) {
  const heading = [severity(log.severity), log.name, log.body === null ? "" : plain(log.body)].filter(Boolean).join(" ");
  return section(heading, log.attributes, seenStacks);
}

function spanLines({ span, depth }, logs, seenStacks) {
  const error = span.status === "error" ? `  error ${span.message}` : "";
  const details = [
    ...attributeLines(span.attributes, seenStacks),
    ...span.events.flatMap((event) => omittedEventsNote(event) ?? section(`${event.name} at ${duration(event.at)}`, event.attributes, seenStacks)),
    ...logs.filter((log) => log.span === span.id).flatMap((log) => logLines(log, seenStacks)),
  ];
  return indent([`${span.name}  ${duration(span.took)}${error}`, ...indent(details, 1)], depth);
}

function traceLines(trace, groups) {
  const seenStacks = new Set();
  const lines = [];
  const detailedSpans = new Set();
  let omittedSpans = trace.count;
  for (const { rows, label, count } of groups) {
    const [row] = rows;
    omittedSpans -= count;
    if (count > 1) {
      lines.push(...indent([`${count} × ${label}`], row.depth));
    } else {
      detailedSpans.add(row.span.id);
      lines.push(...spanLines(row, trace.logs, seenStacks));
    }
  }
  if (omittedSpans > 0) lines.push(`${plural(omittedSpans, "more span")} omitted`);
  const omittedLogs = trace.log_count - trace.logs.length;
  if (omittedLogs > 0) lines.push(`${plural(omittedLogs, "earlier log event")} omitted`);
  const otherLogs = trace.logs.filter((log) => !detailedSpans.has(log.span));
  return [...lines, ...otherLogs.flatMap((log) => logLines(log, seenStacks))];
}

/**
 * Formats a trace as Markdown, with a link to `pageUrl` unless that is local.
 * Names and messages go in a code block, so that they can't be interpreted as markup.
 */
export function toMarkdown(trace, groups, pageUrl) {
  const request = [trace.name, trace.about].filter(Boolean).join(", ").replaceAll("\n", " ");
  const body = [request, ...traceLines(trace, groups)].join("\n");
  const longestBacktickRun = Math.max(0, ...(body.match(/`+/g) ?? []).map((run) => run.length));
  const fence = "`".repeat(Math.max(3, longestBacktickRun + 1));
  const links = LOCAL_HOST.test(pageUrl.hostname) ? [] : [withoutCredentials(pageUrl, trace)];
  const heading = `${new Date(trace.at).toISOString()}, ${duration(trace.took)}, from ${trace.from}, trace ${traceIdOf(trace.id)}`;
  return [heading, ...links, "", fence, body, fence, ""].join("\n");
}

function linkCopiedMessage() {
  if (LOCAL_HOST.test(location.hostname)) return "Only this machine can open the link. Copy as text works everywhere.";
  return "Link copied. It works for up to an hour after the request, or a day if that failed or was slow.";
}

/** Renders the copy buttons. `groups` holds the trace's rows, with runs of similar spans grouped. */
export function sharing(trace, groups) {
  const status = h("span", { class: "quiet", role: "status" });

  function copyButton(label, getText, successMessage) {
    const onclick = () => {
      putTraceInUrl(trace.id);
      say(status, copy(getText()) ? successMessage : "The browser didn't allow copying.");
    };
    return h("button", { type: "button", onclick }, label);
  }

  return h(
    "p",
    { class: "links" },
    copyButton("Copy link", () => withoutCredentials(location, trace), linkCopiedMessage()),
    copyButton("Copy as text", () => toMarkdown(trace, groups, location), "Copied."),
    status,
  );
}
