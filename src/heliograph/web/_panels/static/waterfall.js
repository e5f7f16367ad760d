// SPDX-License-Identifier: Apache-2.0
// The waterfall view of one trace: a header with its failure, and a row for each span and log event.

import { attributeTable, failedCode, omittedEventsNote } from "./attributes.js";
import { h } from "./dom.js";
import { clock, datePrefix, describeFailure, duration, minuteTime, number, plain, plural, severity, traceIdOf } from "./format.js";
import { sharing } from "./sharing.js";
import { depthFirstRows, failedSpansAndAncestors, groupSimilarRows, MIN_COLLAPSED_RUN } from "./span_rows.js";

const AXIS_INTERVALS = 4;
// With more rows before a failed span, it would be below the fold.
const MAX_ROWS_BEFORE_FAILURE = 5;
const INDENT_PX = 14;
const MAX_INDENTED_DEPTH = 12;
const MIN_BAR_PERCENT = 0.4;

/** Renders the chips that flag a trace's errors and retries. */
export function traceChips({ errors, logged, retries }) {
  return [
    errors ? h("span", { class: "chip bad" }, errors === 1 ? "error" : `${errors} errors`) : null,
    logged && !errors ? h("span", { class: "chip warn" }, "logged") : null,
    retries ? h("span", { class: "chip warn" }, retries === 1 ? "retry" : `${retries} retries`) : null,
  ];
}

/** Returns the error to show next to a request's path and status. A bare status would only repeat them. */
export function failureText({ about, failure, logged, possible_cause: isPossibleCause }, shorten = (text) => text) {
  if (!failure || about?.endsWith(` ${failure}`)) return shorten(logged ?? "");
  return describeFailure(shorten(failure), isPossibleCause);
}

// -- Rows ---------------------------------------------------------------------------------------

function timeBar(start, took, traceDuration, className = "bar") {
  const left = Math.min(100, Math.max(0, (100 * start) / traceDuration));
  const width = Math.max(MIN_BAR_PERCENT, (100 * took) / traceDuration);
  const bar = h("span", { class: className });
  bar.style.left = `${left}%`;
  bar.style.width = `${Math.min(100 - left, width)}%`;
  return bar;
}

function rowSummary({ label, title = null, depth, chips = [], bars = [], took = "" }) {
  const labelElement = h("span", { class: "label", title }, label);
  labelElement.style.paddingInlineStart = `${Math.min(depth, MAX_INDENTED_DEPTH) * INDENT_PX}px`;
  return h(
    "summary",
    {},
    labelElement,
    h("span", { class: "chips" }, chips),
    h("span", { class: "track" }, bars),
    h("span", { class: "took" }, took),
  );
}

/** Renders a collapsed row. `renderContent()` is called when it is first expanded. */
function collapsedRow(summary, renderContent) {
  const content = h("div", {});
  const row = h("details", { class: "span" }, summary, content);
  row.addEventListener("toggle", () => content.append(...renderContent()), { once: true });
  return row;
}

function renderEvent(event) {
  const note = omittedEventsNote(event);
  if (note) return h("p", { class: "quiet" }, note);
  return h("div", {}, h("p", {}, h("b", {}, event.name), ` at ${duration(event.at)}`), attributeTable(event.attributes));
}

function spanDetails(span) {
  const facts = [
    span.label && span.name,
    span.kind,
    span.status === "cancelled" && "canceled",
    `from ${span.from}`,
    `starts at ${duration(span.start)}`,
  ];
  return h(
    "div",
    { class: "about" },
    span.status === "error" && span.message ? h("p", { class: "message" }, span.message) : null,
    h("p", { class: "quiet" }, facts.filter(Boolean).join(", ")),
    attributeTable(span.attributes),
    span.events.map(renderEvent),
  );
}

function spanRow({ span, depth }, traceDuration) {
  const failed = span.status === "error";
  const summary = rowSummary({
    label: span.label ?? span.name,
    title: span.label,
    depth,
    chips: [failed ? h("span", { class: "chip bad" }, "error") : null, span.retry ? h("span", { class: "chip warn" }, "retry") : null],
    bars: [timeBar(span.start, span.took, traceDuration)],
    took: duration(span.took),
  });
  return h("details", { class: `span${failed ? " failed" : ""}${span.retry ? " again" : ""}` }, summary, spanDetails(span));
}

function similarSpansRow({ rows, label, count, took }, traceDuration) {
  const bars = rows.map(({ span }) => [
    span.more?.until ? timeBar(span.start, span.more.until, traceDuration, "bar omitted") : null,
    timeBar(span.start, span.took, traceDuration),
  ]);
  const countedLabel = [h("b", {}, `${number(count)} ×`), ` ${label}`];
  const summary = rowSummary({ label: countedLabel, depth: rows[0].depth, bars, took: duration(took) });
  return collapsedRow(summary, () => {
    const content = rows.map((row) => spanRow(row, traceDuration));
    if (count > rows.length) content.push(h("p", { class: "quiet" }, `${number(count - rows.length)} more are not shown`));
    return content;
  });
}

function logRow(log, spanDepth, traceStartMs) {
  const summary = h(
    "summary",
    {},
    h("span", { class: "severity" }, severity(log.severity)),
    h("span", { class: "what" }, log.name || plain(log.body)),
    h("span", { class: "took" }, `at ${duration((log.at - traceStartMs) * 1e6)}`),
  );
  summary.style.paddingInlineStart = `${Math.min(spanDepth + 2, MAX_INDENTED_DEPTH + 1) * INDENT_PX + 12}px`;
  const body = log.name && log.body !== null ? h("p", {}, plain(log.body)) : null;
  const details = h("div", { class: "about" }, body, attributeTable(log.attributes));
  return h("details", { class: `event within ${severity(log.severity)}` }, summary, details);
}

/**
 * Lists the waterfall's lines without rendering them, since many may stay collapsed.
 * A line has `render()` and a `spanCount`, which is 0 for a log event. A span's line also has `depth` and `leadsToFailure`.
 */
function listLines(trace, groups, logsBySpan, traceDuration) {
  const failedIds = failedSpansAndAncestors(trace.spans);
  const spanIds = new Set(trace.spans.map((span) => span.id));
  const logLine = (log, spanDepth) => ({ spanCount: 0, render: () => logRow(log, spanDepth, trace.at) });
  const lines = trace.logs.filter((log) => !spanIds.has(log.span)).map((log) => logLine(log, -1));
  for (const group of groups) {
    const [row] = group.rows;
    const render = () => (group.count > 1 ? similarSpansRow(group, traceDuration) : spanRow(row, traceDuration));
    lines.push({ spanCount: group.count, depth: row.depth, leadsToFailure: failedIds.has(row.span.id), render });
    for (const log of logsBySpan.get(row.span.id) ?? []) lines.push(logLine(log, row.depth));
  }
  return lines;
}

function renderAll(lines) {
  return lines.map((line) => line.render());
}

function collapseLines(lines, depth) {
  const spanCount = lines.reduce((sum, line) => sum + line.spanCount, 0);
  const logCount = lines.filter((line) => line.spanCount === 0).length;
  const label = [spanCount && plural(spanCount, "span"), logCount && plural(logCount, "log event")].filter(Boolean).join(", ");
  return collapsedRow(rowSummary({ label, depth }), () => renderAll(lines));
}

/** Renders the lines, collapsing those before a failed span if they would push it out of view. */
function renderLines(lines) {
  if (lines.findLastIndex((line) => line.leadsToFailure) <= MAX_ROWS_BEFORE_FAILURE) return renderAll(lines);
  const elements = [];
  let pending = [];
  for (const line of lines) {
    if (line.leadsToFailure) {
      elements.push(pending.length > 1 ? collapseLines(pending, line.depth) : renderAll(pending), line.render());
      pending = [];
    } else {
      pending.push(line);
    }
  }
  return [...elements, ...renderAll(pending)];
}

function timeAxis(traceDuration) {
  const ticks = Array.from({ length: AXIS_INTERVALS + 1 }, (_, index) => {
    const tick = h("span", {}, index ? duration(Math.round((traceDuration * index) / AXIS_INTERVALS)) : "0");
    tick.style.left = `${(100 * index) / AXIS_INTERVALS}%`;
    return tick;
  });
  return h("div", { class: "axis", "aria-hidden": "true" }, h("div", {}, ticks));
}

// -- Header -------------------------------------------------------------------------------------

/** Summarizes a trace's queries. The most frequent one is shown if it repeats enough to suggest an N+1 problem. */
function querySummary({ count, took, identical, label }) {
  const isRepeated = identical >= MIN_COLLAPSED_RUN;
  let text = `${plural(number(count), "query", "queries")} in ${duration(took)}`;
  if (identical > 1) text += `, ${number(identical)} of them identical`;
  const statement = isRepeated ? [" ", h("code", { title: label }, label)] : null;
  return h("p", { class: "queries" }, h("b", { class: isRepeated && "repeated" }, text), statement);
}

/** Renders an attribute value that is typical of the requests with this failure. */
function commonValue({ name, value, failed, all_failed: allFailed, others, all_others: allOthers }) {
  const counts = `${failed} of ${allFailed} such failures, ${others || "none"} of ${allOthers} successful requests (the route's latest)`;
  return h("p", {}, h("b", {}, `${name} = ${plain(value)}`), `: ${counts}`);
}

/** Renders buttons that open the previous and next occurrence of the same failure. */
function occurrenceLinks(occurrences, showOccurrence) {
  const button = (label, id) =>
    h("button", { type: "button", name: label, disabled: id === null, onclick: () => showOccurrence(id, label) }, label);
  const text = `occurrence ${occurrences.number} of ${occurrences.count} since ${minuteTime(occurrences.since)}`;
  const buttons = [button("Older", occurrences.older), button("Newer", occurrences.newer)];
  return h("p", { class: "links" }, buttons, h("span", { class: "quiet" }, text));
}

function traceHeader(trace, groups, showOccurrence) {
  const failure = failureText(trace);
  const startedAt = datePrefix(trace.at) + clock(trace.at);
  return h(
    "div",
    { class: "whole" },
    h("h3", {}, trace.name),
    traceChips(trace),
    h("p", { class: "quiet" }, `${plural(trace.count, "span")}, ${duration(trace.took)}, from ${trace.from}, ${startedAt}`),
    h("code", {}, traceIdOf(trace.id)),
    trace.about ? h("p", {}, trace.about) : null,
    failure ? h("p", { class: "message" }, failure) : null,
    trace.queries ? querySummary(trace.queries) : null,
    trace.common?.length ? h("div", { class: "common" }, trace.common.map(commonValue)) : null,
    sharing(trace, groups),
    trace.equal?.count > 1 ? occurrenceLinks(trace.equal, showOccurrence) : null,
  );
}

/** Returns the elements of a trace's waterfall. `showOccurrence(id, buttonLabel)` opens another trace with the same failure. */
export function renderWaterfall(trace, showOccurrence) {
  const traceDuration = Math.max(1, trace.took);
  const logsBySpan = Map.groupBy(trace.logs, (log) => log.span);
  const groups = groupSimilarRows(depthFirstRows(trace.spans), logsBySpan);
  const omittedSpans = trace.count - groups.reduce((sum, group) => sum + group.count, 0);
  const omittedLogs = trace.log_count - trace.logs.length;
  return [
    traceHeader(trace, groups, showOccurrence),
    trace.code?.length ? failedCode(trace.code) : null,
    omittedLogs > 0 ? h("p", { class: "quiet omission" }, `${plural(number(omittedLogs), "earlier log event")} not shown`) : null,
    timeAxis(traceDuration),
    h("div", { class: "spans" }, renderLines(listLines(trace, groups, logsBySpan, traceDuration))),
    omittedSpans > 0 ? h("p", { class: "quiet omission" }, `${number(omittedSpans)} more spans are not shown`) : null,
  ].filter((element) => element !== null);
}
