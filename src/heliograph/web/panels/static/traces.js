// SPDX-License-Identifier: Apache-2.0
// The trace list, and the waterfall view of the selected trace.

import { attributeTable, failedCode } from "./attributes.js";
import { arrange, at, h, isInteracting, ElementCache, routeName, say, walkable } from "./dom.js";
import { clock, describeFailure, duration, number, plain, plural, severity, withoutModule } from "./format.js";
import { link, linked, sharing } from "./sharing.js";

const AXIS_INTERVALS = 4;
// Runs of at least this many similar spans are collapsed into one row.
const MIN_COLLAPSED_RUN = 4;
// With more rows before a failed span, it would be below the fold.
const MAX_ROWS_BEFORE_FAILURE = 5;

/** Orders spans depth-first and adds their depth. A span whose parent is missing is treated as a root. */
function rows(spans) {
  const known = new Set(spans.map((span) => span.id));
  const below = new Map();
  const roots = [];
  for (const span of spans) {
    if (known.has(span.parent) && span.parent !== span.id) {
      if (!below.has(span.parent)) below.set(span.parent, []);
      below.get(span.parent).push(span);
    } else roots.push(span);
  }
  const found = [];
  const seen = new Set();
  function walk(first) {
    const stack = [[first, 0]];
    while (stack.length) {
      const [span, depth] = stack.pop();
      if (seen.has(span.id)) continue;
      seen.add(span.id);
      found.push({ span, depth });
      for (const child of (below.get(span.id) ?? []).toReversed()) stack.push([child, depth + 1]);
    }
  }
  // Spans that no root reaches are in a parent cycle. Show them anyway.
  for (const span of [...roots, ...spans]) walk(span);
  return found;
}

function marks(trace) {
  const counted = (count, one, many) => (count === 1 ? one : `${count} ${many}`);
  return [
    trace.errors ? h("span", { class: "chip bad" }, counted(trace.errors, "error", "errors")) : null,
    trace.logged && !trace.errors ? h("span", { class: "chip warn" }, "logged") : null,
    trace.retries ? h("span", { class: "chip warn" }, counted(trace.retries, "retry", "retries")) : null,
  ];
}

/**
 * Groups similar successful leaf spans that have no log events. Siblings are similar if they are queries or calls with the
 * same pattern, which a loop may interleave with others, or else if they are consecutive and have the same name.
 */
function groupSimilarSpans(rows, logs) {
  const isDistinct = ({ span, depth }, next) => span.status === "error" || logs.has(span.id) || next?.depth > depth;
  let previous = null;
  let run = 0;
  const keys = rows.map((row, index) => {
    const { parent, pattern, name } = row.span;
    const similar = isDistinct(row, rows[index + 1]) ? null : `${parent} ${pattern ?? name}`;
    if (similar === null || similar !== previous) run += 1;
    previous = similar;
    return similar !== null && pattern ? similar : run;
  });
  const similarRows = Map.groupBy(rows, (_, index) => keys[index]);
  const groups = new Map();
  for (const [key, similar] of similarRows) {
    // The server truncates long runs, and reports the omitted spans in `more`.
    const sum = (each) => similar.reduce((total, { span }) => total + each(span), 0);
    const count = sum((span) => 1 + (span.more?.count ?? 0));
    if (count < MIN_COLLAPSED_RUN) continue;
    const [{ span: first }] = similar;
    const label = similar.every(({ span }) => span.label === first.label) ? (first.label ?? first.name) : first.pattern;
    groups.set(key, { rows: similar, label, count, took: sum((span) => span.took + (span.more?.took ?? 0)) });
  }
  return rows.flatMap((row, index) => {
    const group = groups.get(keys[index]) ?? { rows: [row], count: 1 };
    return group.rows[0] === row ? [group] : [];
  });
}

/** Creates a bar for a time range within the `whole` duration of the trace. */
function timeBar(start, took, whole, kind = "bar") {
  const left = Math.min(100, Math.max(0, (100 * start) / whole));
  const bar = h("span", { class: kind });
  bar.style.left = `${left}%`;
  bar.style.width = `${Math.min(100 - left, Math.max(0.4, (100 * took) / whole))}%`;
  return bar;
}

/** Creates a collapsed row. `inside()` creates its content when it is first expanded. */
function foldedRow(label, depth, took, inside, bars = []) {
  const name = h("span", { class: "label" }, label);
  name.style.paddingInlineStart = `${Math.min(depth, 12) * 14}px`;
  const open = (event) => event.target === row && row.lastChild.childElementCount === 0 && row.lastChild.append(...inside());
  const summary = h("summary", {}, name, h("span", { class: "chips" }), h("span", { class: "track" }, bars), h("span", { class: "took" }, took));
  const row = h("details", { class: "span", ontoggle: open }, summary, h("div", {}));
  return row;
}

function similarSpansRow({ rows, label, count, took }, whole) {
  const rest = count > rows.length ? [h("p", { class: "quiet" }, `${number(count - rows.length)} more are not shown`)] : [];
  const bars = rows.map(({ span }) => [span.more?.until ? timeBar(span.start, span.more.until, whole, "bar omitted") : null, timeBar(span.start, span.took, whole)]);
  const inside = () => [...rows.map((row) => spanRow(row, whole)), ...rest];
  return foldedRow([h("b", {}, `${number(count)} ×`), ` ${label}`], rows[0].depth, duration(took), inside, bars);
}

/** Summarizes a trace's queries. The most frequent one is shown if it repeats enough to suggest an N+1 problem. */
function querySummary({ count, took, identical, label }) {
  const repeats = identical >= MIN_COLLAPSED_RUN;
  const words = `${plural(number(count), "query", "queries")} in ${duration(took)}${identical > 1 ? `, ${number(identical)} of them identical` : ""}`;
  return h("p", { class: "queries" }, h("b", { class: repeats && "repeated" }, words), repeats ? [" ", h("code", { title: label }, label)] : null);
}

/** Returns the error to show next to a request's path and status. A bare status would only repeat them. */
function failureOf({ about, failure, logged, possible_cause: isPossibleCause }, shorten = (text) => text) {
  if (!failure || about?.endsWith(` ${failure}`)) return shorten(logged ?? "");
  return describeFailure(shorten(failure), isPossibleCause);
}

/** Returns the IDs of failed spans and their ancestors. */
function failedWithParents(spans) {
  const parents = new Map(spans.map((span) => [span.id, span.parent]));
  const found = new Set();
  for (const span of spans.filter((each) => each.status === "error")) {
    for (let id = span.id; parents.has(id) && !found.has(id); id = parents.get(id)) found.add(id);
  }
  return found;
}

/** Renders the rows, collapsing those before a failed span if they would push it out of view. */
function renderRows(lines) {
  if (lines.findLastIndex((line) => line.stays) <= MAX_ROWS_BEFORE_FAILURE) return lines.map((line) => line.make());
  const found = [];
  let pending = [];
  for (const line of lines) {
    if (!line.stays) {
      pending.push(line);
      continue;
    }
    const before = pending;
    const spans = before.reduce((sum, each) => sum + each.spans, 0);
    const logs = before.filter((each) => !each.spans).length;
    const label = [spans && plural(spans, "span"), logs && plural(logs, "log event")].filter(Boolean).join(", ");
    const make = () => before.map((each) => each.make());
    found.push(before.length > 1 ? foldedRow(label, line.depth, "", make) : make(), line.make());
    pending = [];
  }
  return [found, pending.map((line) => line.make())];
}

function spanRow({ span, depth }, whole) {
  const name = h("span", { class: "label", title: span.label }, span.label ?? span.name);
  name.style.paddingInlineStart = `${Math.min(depth, 12) * 14}px`;
  const failed = span.status === "error";
  return h(
    "details",
    { class: `span${failed ? " failed" : ""}${span.retry ? " again" : ""}` },
    h(
      "summary",
      {},
      name,
      h(
        "span",
        { class: "chips" },
        failed ? h("span", { class: "chip bad" }, "error") : null,
        span.retry ? h("span", { class: "chip warn" }, "retry") : null,
      ),
      h("span", { class: "track" }, timeBar(span.start, span.took, whole)),
      h("span", { class: "took" }, duration(span.took)),
    ),
    h(
      "div",
      { class: "about" },
      failed && span.message ? h("p", { class: "message" }, span.message) : null,
      h("p", { class: "quiet" }, `${span.label ? `${span.name}, ` : ""}${span.kind}${span.status === "cancelled" ? ", canceled" : ""}, from ${span.from}, starts at ${duration(span.start)}`),
      attributeTable(span.attributes),
      span.events.map((each) =>
        h("div", {}, h("p", {}, h("b", {}, each.name), ` at ${duration(each.at)}`), attributeTable(each.attributes)),
      ),
    ),
  );
}

/** Renders a log event below its span. */
function logRow(log, depth, begin) {
  const row = h(
    "details",
    { class: `event within ${severity(log.severity)}` },
    h(
      "summary",
      {},
      h("span", { class: "severity" }, severity(log.severity)),
      h("span", { class: "what" }, log.name || plain(log.body)),
      h("span", { class: "took" }, `at ${duration((log.at - begin) * 1e6)}`),
    ),
    h("div", { class: "about" }, log.name && log.body !== null ? h("p", {}, plain(log.body)) : null, attributeTable(log.attributes)),
  );
  row.firstChild.style.paddingInlineStart = `${Math.min(depth + 2, 13) * 14 + 12}px`;
  return row;
}

function common(each) {
  const others = each.others ? `${each.others} of ${each.all_others}` : "none";
  return h("p", {}, h("b", {}, `${each.name} = ${plain(each.value)}`), `: ${each.failed} of ${each.all_failed} such failures, ${others} of the successful requests`);
}

/** Renders buttons that open the previous and next occurrence of the same failure. */
function occurrenceLinks(equal, go) {
  if (!(equal?.count > 1)) return [];
  const button = (label, id) => h("button", { type: "button", name: label, disabled: id === null, onclick: () => go(id, label) }, label);
  const day = new Date(equal.since).toDateString() === new Date().toDateString() ? "" : "yesterday, ";
  const words = `occurrence ${equal.number} of ${equal.count} since ${day}${clock(equal.since).slice(0, 5)}`;
  return h("p", { class: "links" }, button("Older", equal.older), button("Newer", equal.newer), h("span", { class: "quiet" }, words));
}

function drawWaterfall(trace, go) {
  const logs = Map.groupBy(trace.logs ?? [], (log) => log.span);
  const shown = new Set(trace.spans.map((span) => span.id));
  const orphanLogs = (trace.logs ?? []).filter((log) => !shown.has(log.span));
  const whole = Math.max(1, trace.took);
  const spans = rows(trace.spans);
  const groups = groupSimilarSpans(spans, logs);
  const failed = failedWithParents(trace.spans);
  const logLine = (log, depth) => ({ spans: 0, make: () => logRow(log, depth, trace.at) });
  const lines = groups.flatMap((group) => {
    const [row] = group.rows;
    const make = () => (group.count > 1 ? similarSpansRow(group, whole) : spanRow(row, whole));
    return [{ spans: group.count, stays: failed.has(row.span.id), depth: row.depth, make }, ...(logs.get(row.span.id) ?? []).map((log) => logLine(log, row.depth))];
  });
  const missing = trace.count - groups.reduce((sum, group) => sum + group.count, 0);
  const ticks = [...Array(AXIS_INTERVALS + 1).keys()].map((index) => {
    const tick = h("span", {}, index ? duration(Math.round((whole * index) / AXIS_INTERVALS)) : "0");
    tick.style.left = `${(100 * index) / AXIS_INTERVALS}%`;
    return tick;
  });
  return [
    h(
      "div",
      { class: "whole" },
      h("h3", {}, trace.name),
      marks(trace),
      h("p", { class: "quiet" }, `${plural(trace.count, "span")}, ${duration(trace.took)}, from ${trace.from}, ${clock(trace.at)}`),
      h("code", {}, trace.id),
      trace.about ? h("p", {}, trace.about) : null,
      failureOf(trace) ? h("p", { class: "message" }, failureOf(trace)) : null,
      trace.queries ? querySummary(trace.queries) : null,
      trace.common?.length ? h("div", { class: "common" }, trace.common.map(common)) : null,
      sharing(trace, groups),
      occurrenceLinks(trace.equal, go),
    ),
    trace.code?.length ? failedCode(trace.code) : null,
    h("div", { class: "axis", "aria-hidden": "true" }, h("div", {}, ticks)),
    h("div", { class: "spans" }, renderRows([...orphanLogs.map((log) => logLine(log, -1)), ...lines])),
    missing > 0 ? h("p", { class: "quiet" }, `${number(missing)} more spans are not shown`) : null,
  ].filter((each) => each !== null);
}

/**
 * Shows the traces of the `trace` and `failed` topics. The latest failure is selected until the user picks a trace.
 *
 * `load(id)` resolves to a complete trace. `found()` returns search results to list instead of the latest traces, or null.
 */
export function tracesPanel(store, { load, found }) {
  const list = at("trace-list");
  const waterfall = at("waterfall");
  const kind = at("trace-kind");
  const name = at("trace-name");
  let chosen = null;
  // The ID and span count of the trace that the waterfall is showing or loading.
  let loaded = null;
  let run = "";
  let shown = [];

  const entries = new ElementCache((key, trace) =>
    h(
      "button",
      { type: "button", "data-id": trace.id, onclick: () => choose(trace.id, true) },
      h("span", { class: "at" }, clock(trace.at)),
      routeName(trace.name),
      h("span", { class: "chips" }, marks(trace)),
      h("span", { class: "took" }, duration(trace.took)),
      trace.about || failureOf(trace) ? h("span", { class: "more" }, trace.about, " ", h("b", {}, failureOf(trace, withoutModule))) : null,
    ),
  );

  function find(id) {
    return store.of("failed").get(id) ?? store.of("trace").get(id) ?? found()?.find((trace) => trace.id === id);
  }

  /** Selects a trace, and resolves once it is rendered. */
  async function choose(id, updateUrl) {
    if (updateUrl) link(id);
    if (chosen !== id) waterfall.scrollTop = 0;
    chosen = id;
    mark();
    const count = find(id)?.count ?? 0;
    if (loaded?.id === id && loaded.count >= count) return;
    const own = (loaded = { id, count: count || Infinity });
    try {
      const whole = await load(id);
      own.count = Math.max(count, whole.count);
      if (loaded === own) waterfall.replaceChildren(...drawWaterfall(whole, step));
    } catch (error) {
      own.count = 0; // retry on the next redraw if the trace is in the list
      if (loaded === own) waterfall.replaceChildren(h("p", { class: "empty" }, error.message));
    }
  }

  /** Shows another occurrence of a failure. The focus stays on the same button, or moves to the other if it is disabled. */
  async function step(id, label) {
    await choose(id, true);
    (waterfall.querySelector(`[name=${label}]:enabled`) ?? waterfall.querySelector("[name]:enabled"))?.focus({ preventScroll: true });
  }

  async function chooseLinked() {
    const id = linked();
    if (id === null) return;
    await choose(id, true);
    waterfall.scrollIntoView({ block: "nearest" });
  }

  function mark() {
    for (const each of list.children) {
      if (each.dataset.id === chosen) each.setAttribute("aria-current", "true");
      else each.removeAttribute("aria-current");
    }
  }

  function matchesFilters(trace) {
    if (kind.value === "kept" && !trace.kept) return false;
    if (kind.value === "errors" && !trace.errors && !trace.logged) return false;
    if (kind.value === "retries" && !trace.retries) return false;
    const searchable = [trace.from, trace.about, trace.failure, trace.logged, trace.fields, trace.name];
    const text = searchable.join("\n").toLowerCase();
    return name.value.toLowerCase().split(/\s+/).every((word) => text.includes(word));
  }

  function draw(forced = false) {
    if (run !== store.run) {
      if (run) chosen = loaded = null; // the service has started a new database
      run = store.run;
      forced = true;
      if (chosen === null) {
        waterfall.replaceChildren(h("p", { class: "empty" }, "No trace has arrived yet."));
        chooseLinked();
      }
    }
    const merged = found() ?? new Map([...store.of("trace"), ...store.of("failed")]).values();
    const all = [...merged].sort((a, b) => b.at - a.at);
    const matching = all.filter(matchesFilters);
    // Pause list updates while the user is pointing at it or navigating it.
    if (forced || !isInteracting(list) || !shown.length) {
      shown = matching;
      arrange(list, shown.map((trace) => entries.get(`${trace.id} ${trace.count} ${failureOf(trace)}`, trace)));
      entries.sweep();
    }
    const fresh = matching.length && shown.length && matching[0].id !== shown[0].id;
    say(at("traces-said"), `${matching.length} of ${plural(all.length, "trace")}${fresh ? ", paused" : ""}`);
    const id = chosen ?? (all.find((trace) => trace.errors && !trace.handled) ?? all.find((trace) => trace.errors) ?? all[0])?.id;
    if (id !== undefined) choose(id, false);
  }

  kind.addEventListener("change", () => draw(true));
  name.addEventListener("input", () => draw(true));
  list.addEventListener("pointerleave", () => draw());
  list.addEventListener("focusout", () => queueMicrotask(() => draw()));
  addEventListener("hashchange", chooseLinked);
  walkable(list, "button");
  walkable(waterfall, "summary");
  return { draw: (forced = false) => draw(forced), choose: (id) => choose(id, true), chooseLinked };
}
