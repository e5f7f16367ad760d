// SPDX-License-Identifier: Apache-2.0
// Recent traces to choose from, and the chosen one as a waterfall.

import { arrange, at, h, held, Kept, say, walkable } from "./dom.js";
import { clock, duration, number, plain, plural, severity } from "./format.js";
import { link, linked, sharing } from "./sharing.js";

const TICKS = 4;
// Our choice: as many equal neighbours are one line.
const FOLDED = 4;
// Lines of spans and log events that may stand before a failed span, and lines of its stack trace that are shown at once.
// With more, the failed span would be below the edge of the screen.
const BEFORE = 5;
const CODE = 4;

/** The spans as rows: parents before children, each with its depth. A span whose parent is not there is a root. */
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
  // Spans that are left after the roots form a circle of parents. Show them all the same.
  for (const span of [...roots, ...spans]) walk(span);
  return found;
}

function attributeTable(attributes) {
  const all = Object.entries(attributes);
  if (!all.length) return h("p", { class: "quiet" }, "no attributes");
  return h("dl", { class: "attributes" }, all.map(([key, value]) => [h("dt", {}, key), h("dd", {}, plain(value))]));
}

function marks(trace) {
  const counted = (count, one, many) => (count === 1 ? one : `${count} ${many}`);
  return [
    trace.errors ? h("span", { class: "chip bad" }, counted(trace.errors, "error", "errors")) : null,
    trace.retries ? h("span", { class: "chip warn" }, counted(trace.retries, "retry", "retries")) : null,
  ];
}

/** The rows in groups: neighbours of one name that went well, with nothing below them, are one group. */
function neighbours(rows, logs) {
  const alone = ({ span, depth }, next) => span.status === "error" || logs.has(span.id) || next?.depth > depth;
  const groups = [];
  rows.forEach((row, index) => {
    const key = alone(row, rows[index + 1]) ? null : `${row.depth} ${row.span.name}`;
    if (key !== null && groups.at(-1)?.key === key) groups.at(-1).rows.push(row);
    else groups.push({ key, rows: [row] });
  });
  return groups.flatMap(({ rows }) => {
    if (rows.length < FOLDED) return rows.map((row) => ({ rows: [row], count: 1, took: row.span.took }));
    // The server sends the first of many equal spans, and counts the others.
    const sum = (each) => rows.reduce((total, { span }) => total + each(span), 0);
    return [{ rows, count: sum((span) => 1 + (span.more?.count ?? 0)), took: sum((span) => span.took + (span.more?.took ?? 0)) }];
  });
}

/** One line for many. `inside()` makes them when it is opened. */
function foldedRow(label, depth, took, inside) {
  const name = h("span", { class: "label" }, label);
  name.style.paddingInlineStart = `${Math.min(depth, 12) * 14}px`;
  const open = (event) => event.target === made && made.lastChild.childElementCount === 0 && made.lastChild.append(...inside());
  const summary = h("summary", {}, name, h("span", { class: "chips" }), h("span", { class: "track" }), h("span", { class: "took" }, took));
  const made = h("details", { class: "span", ontoggle: open }, summary, h("div", {}));
  return made;
}

function equalRows({ rows, count, took }, whole) {
  const rest = count > rows.length ? [h("p", { class: "quiet" }, `${number(count - rows.length)} more are not shown`)] : [];
  return foldedRow(`${number(count)} × ${rows[0].span.name}`, rows[0].depth, duration(took), () => [...rows.map((row) => spanRow(row, whole)), ...rest]);
}

/** The ids of failed spans and of their parents. */
function failedWithParents(spans) {
  const parents = new Map(spans.map((span) => [span.id, span.parent]));
  const found = new Set();
  for (const span of spans.filter((each) => each.status === "error")) {
    for (let id = span.id; parents.has(id) && !found.has(id); id = parents.get(id)) found.add(id);
  }
  return found;
}

/** The elements of the lines. If many stand before a failed span, they are folded. */
function failedInSight(lines) {
  if (lines.findLastIndex((line) => line.stays) <= BEFORE) return lines.map((line) => line.make());
  const found = [];
  let waiting = [];
  for (const line of lines) {
    if (!line.stays) {
      waiting.push(line);
      continue;
    }
    const before = waiting;
    const spans = before.reduce((sum, each) => sum + each.spans, 0);
    const logs = before.filter((each) => !each.spans).length;
    const label = [spans && plural(spans, "span"), logs && plural(logs, "log event")].filter(Boolean).join(", ");
    const make = () => before.map((each) => each.make());
    found.push(before.length > 1 ? foldedRow(label, line.depth, "", make) : make(), line.make());
    waiting = [];
  }
  return [found, waiting.map((line) => line.make())];
}

/** A stack trace with the failed line first. Each line has its kind and its text. */
function failedCode(lines) {
  const made = lines.map(([kind, text]) => h("p", { class: kind }, text));
  const rest = made.length > CODE + 1 ? made.splice(CODE) : [];
  return h("div", { class: "stack" }, made, rest.length ? h("details", {}, h("summary", {}, `${rest.length} more lines`), rest) : null);
}

function spanRow({ span, depth }, whole) {
  const left = Math.min(100, Math.max(0, (100 * span.start) / whole));
  const width = Math.min(100 - left, Math.max(0.4, (100 * span.took) / whole));
  const bar = h("span", { class: "bar" });
  bar.style.left = `${left}%`;
  bar.style.width = `${width}%`;
  const name = h("span", { class: "label" }, span.name);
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
      h("span", { class: "track" }, bar),
      h("span", { class: "took" }, duration(span.took)),
    ),
    h(
      "div",
      { class: "about" },
      failed && span.message ? h("p", { class: "message" }, span.message) : null,
      h("p", { class: "quiet" }, `${span.kind}, from ${span.from}, begins at ${duration(span.start)}`),
      attributeTable(span.attributes),
      span.events.map((each) =>
        h("div", {}, h("p", {}, h("b", {}, each.name), ` at ${duration(each.at)}`), attributeTable(each.attributes)),
      ),
    ),
  );
}

/** A log event below its span. */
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
  return h("p", {}, h("b", {}, `${each.name} = ${plain(each.value)}`), `: ${each.failed} of ${each.all_failed} such failures, ${others} of those that went well`);
}

/** Buttons that lead to the requests that failed in the same way before and after this one. */
function amongEqual(equal, go) {
  if (!(equal?.count > 1)) return [];
  const button = (label, id) => h("button", { type: "button", name: label, disabled: id === null, onclick: () => go(id, label) }, label);
  const day = new Date(equal.since).toDateString() === new Date().toDateString() ? "" : "yesterday, ";
  const words = `number ${equal.number} of ${equal.count} equal failures since ${day}${clock(equal.since).slice(0, 5)}`;
  return h("p", { class: "links" }, button("Older", equal.older), button("Newer", equal.newer), h("span", { class: "quiet" }, words));
}

function drawWaterfall(trace, go) {
  const logs = Map.groupBy(trace.logs ?? [], (log) => log.span);
  const shown = new Set(trace.spans.map((span) => span.id));
  const apart = (trace.logs ?? []).filter((log) => !shown.has(log.span));
  const whole = Math.max(1, trace.took);
  const spans = rows(trace.spans);
  const groups = neighbours(spans, logs);
  const failed = failedWithParents(trace.spans);
  const logLine = (log, depth) => ({ spans: 0, make: () => logRow(log, depth, trace.at) });
  const lines = groups.flatMap((group) => {
    const [row] = group.rows;
    const make = () => (group.count > 1 ? equalRows(group, whole) : spanRow(row, whole));
    return [{ spans: group.count, stays: failed.has(row.span.id), depth: row.depth, make }, ...(logs.get(row.span.id) ?? []).map((log) => logLine(log, row.depth))];
  });
  const missing = trace.count - groups.reduce((sum, group) => sum + group.count, 0);
  const ticks = [...Array(TICKS + 1).keys()].map((index) => {
    const tick = h("span", {}, index ? duration(Math.round((whole * index) / TICKS)) : "0");
    tick.style.left = `${(100 * index) / TICKS}%`;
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
      trace.failure ? h("p", { class: "message" }, trace.failure) : null,
      trace.common?.length ? h("div", { class: "common" }, trace.common.map(common)) : null,
      sharing(trace, groups),
      amongEqual(trace.equal, go),
    ),
    trace.code?.length ? failedCode(trace.code) : null,
    h("div", { class: "axis", "aria-hidden": "true" }, h("div", {}, ticks)),
    h("div", { class: "spans" }, failedInSight([...apart.map((log) => logLine(log, -1)), ...lines])),
    missing > 0 ? h("p", { class: "quiet" }, `${number(missing)} more spans are not shown`) : null,
  ].filter((each) => each !== null);
}

/**
 * Shows the traces of the topics `trace` and `failed`; until the user chooses one, the latest failure.
 *
 * `load(id)` returns the promise of a whole trace. `found()` returns the traces to list in place of the latest, or null.
 */
export function tracesPanel(store, { load, found }) {
  const list = at("trace-list");
  const waterfall = at("waterfall");
  const kind = at("trace-kind");
  const name = at("trace-name");
  let chosen = null;
  // The trace that the waterfall has or waits for, and how many spans of it.
  let loaded = null;
  let run = "";
  let shown = [];

  const entries = new Kept((key, trace) =>
    h(
      "button",
      { type: "button", "data-id": trace.id, onclick: () => choose(trace.id, true) },
      h("span", { class: "at" }, clock(trace.at)),
      h("span", { class: "what" }, trace.name),
      h("span", { class: "chips" }, marks(trace)),
      h("span", { class: "took" }, duration(trace.took)),
      trace.about || trace.failure ? h("span", { class: "more" }, trace.about, " ", h("b", {}, trace.failure)) : null,
    ),
  );

  function find(id) {
    return store.of("failed").get(id) ?? store.of("trace").get(id) ?? found()?.find((trace) => trace.id === id);
  }

  /** Returns a promise that is kept when the trace is drawn. */
  async function choose(id, asked) {
    if (asked) link(id);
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
      own.count = 0; // it is asked for again if the list has it
      if (loaded === own) waterfall.replaceChildren(h("p", { class: "empty" }, error.message));
    }
  }

  /** Shows an equal failure, and leaves the focus on the button that has led there, or on the other one at the end. */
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

  function wanted(trace) {
    if (kind.value === "kept" && !trace.kept) return false;
    if (kind.value === "errors" && !trace.errors) return false;
    if (kind.value === "retries" && !trace.retries) return false;
    const said = [trace.from, trace.about, trace.failure, trace.fields, trace.name];
    const text = said.join("\n").toLowerCase();
    return name.value.toLowerCase().split(/\s+/).every((word) => text.includes(word));
  }

  function draw(forced = false) {
    if (run !== store.run) {
      if (run) chosen = loaded = null; // the service has begun a new file
      run = store.run;
      forced = true;
      if (chosen === null) {
        waterfall.replaceChildren(h("p", { class: "empty" }, "No trace has arrived yet."));
        chooseLinked();
      }
    }
    const merged = found() ?? new Map([...store.of("trace"), ...store.of("failed")]).values();
    const all = [...merged].sort((a, b) => b.at - a.at);
    const matching = all.filter(wanted);
    // The list stands still while the user is about to choose from it.
    if (forced || !held(list) || !shown.length) {
      shown = matching;
      arrange(list, shown.map((trace) => entries.get(`${trace.id} ${trace.count}`, trace)));
      entries.sweep();
    }
    const fresh = matching.length && shown.length && matching[0].id !== shown[0].id;
    say(at("traces-said"), `${matching.length} of ${plural(all.length, "trace")}${fresh ? ", held still" : ""}`);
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
