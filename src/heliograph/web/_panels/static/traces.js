// SPDX-License-Identifier: Apache-2.0
// The traces panel: a filterable list of traces, next to the waterfall of the selected one.

import { arrange, at, h, isInteracting, ElementCache, routeName, say, walkable } from "./dom.js";
import { duration, listTime, plural, traceIdOf, withoutModule } from "./format.js";
import { linkedTraceId, putTraceInUrl } from "./sharing.js";
import { failureText, renderWaterfall, traceChips } from "./waterfall.js";

// A shorter prefix of a trace ID would match other words by chance.
const MIN_ID_PREFIX_LENGTH = 8;

function listEntry(trace, onclick) {
  const failure = failureText(trace, withoutModule);
  return h(
    "button",
    { type: "button", "data-id": trace.id, onclick },
    h("span", { class: "at" }, listTime(trace.at)),
    routeName(trace.name),
    h("span", { class: "chips" }, traceChips(trace)),
    h("span", { class: "took" }, duration(trace.took)),
    trace.about || failure ? h("span", { class: "more" }, trace.about, " ", h("b", {}, failure)) : null,
  );
}

/** Returns the trace to select when the page opens: the latest failure, or else handled error, or else trace. */
function initialTrace(traces) {
  return traces.find((trace) => trace.errors && !trace.handled) ?? traces.find((trace) => trace.errors) ?? traces[0];
}

/**
 * Shows the traces of the `trace` and `failed` topics.
 *
 * `load(id)` resolves to a complete trace. `searchResults()` returns the traces to list instead of the latest ones, or null.
 */
export function tracesPanel(store, { load, searchResults }) {
  const list = at("trace-list");
  const waterfall = at("waterfall");
  const kindFilter = at("trace-kind");
  const textFilter = at("trace-name");
  const entries = new ElementCache((_, trace) => listEntry(trace, () => selectAndLink(trace.id)));
  let selectedId = null;
  // The ID, span count and last log event of the trace that the waterfall is showing or loading, whether loading failed,
  // and the version that was last rendered.
  let displayed = null;
  let databaseId = "";
  let listedTraces = [];

  /** Counts the spans of all listed requests in a trace, because a waterfall includes the requests that it has caused. */
  function countSpans(traceId) {
    const searched = (searchResults() ?? []).map((trace) => [trace.id, trace]);
    const summaries = [...new Map([...searched, ...store.of("trace"), ...store.of("failed")]).values()];
    return summaries.filter((trace) => traceIdOf(trace.id) === traceId).reduce((sum, trace) => sum + trace.count, 0);
  }

  /** Selects a trace, and resolves once it is rendered. It is only loaded again if it has gained spans or log events. */
  async function select(id) {
    if (selectedId !== id) waterfall.scrollTop = 0;
    selectedId = id;
    markSelectedEntry();
    const spanCount = countSpans(traceIdOf(id));
    const logIds = [...store.of("log")].filter(([, log]) => log.trace === traceIdOf(id)).map(([key]) => Number(key));
    const lastLogId = Math.max(0, ...logIds);
    if (displayed?.id === id && displayed.spanCount >= spanCount && displayed.lastLogId >= lastLogId) return;
    const request = { id, spanCount: spanCount || Infinity, lastLogId, hasFailed: false, version: displayed?.version };
    displayed = request;
    try {
      const trace = await load(id);
      request.spanCount = Math.max(spanCount, trace.count);
      request.lastLogId = Math.max(lastLogId, trace.last_log_id);
      if (displayed !== request) return;
      // The server resolves a trace ID, or one of its spans, to a request.
      request.id = selectedId = trace.id;
      if (linkedTraceId() === id) putTraceInUrl(trace.id);
      markSelectedEntry();
      // Rendering collapses what the user has expanded, so another request in the trace mustn't cause it.
      const version = `${trace.id} ${trace.count} ${trace.last_log_id}`;
      if (version !== request.version) waterfall.replaceChildren(...renderWaterfall(trace, showOccurrence));
      request.version = version;
    } catch (error) {
      request.spanCount = 0; // retry on the next redraw if the trace is in the list
      request.hasFailed = true;
      request.version = undefined;
      if (displayed === request) waterfall.replaceChildren(h("p", { class: "empty" }, error.message));
    }
  }

  function selectAndLink(id) {
    putTraceInUrl(id);
    if (displayed?.hasFailed) displayed = null; // a redraw doesn't retry an unlisted trace, but a click does
    return select(id);
  }

  function deselect() {
    selectedId = null;
    displayed = null;
    if (linkedTraceId() !== null) history.replaceState(null, "", "#requests");
    waterfall.replaceChildren(h("p", { class: "empty" }, "No trace is selected."));
  }

  /** Closes the selected trace unless the store has it, which is how a change of the request filters shows. */
  function deselectIfUnlisted() {
    if (selectedId !== null && !store.of("trace").has(selectedId) && !store.of("failed").has(selectedId)) deselect();
  }

  /** Shows another occurrence of a failure. The focus stays on the same button, or moves to the other if it is disabled. */
  async function showOccurrence(id, buttonLabel) {
    await selectAndLink(id);
    const button = waterfall.querySelector(`[name=${buttonLabel}]:enabled`) ?? waterfall.querySelector("[name]:enabled");
    button?.focus({ preventScroll: true });
  }

  async function selectLinked() {
    const id = linkedTraceId();
    if (id === null) return;
    await select(id);
    waterfall.scrollIntoView({ block: "nearest" });
  }

  function markSelectedEntry() {
    for (const entry of list.children) {
      if (entry.dataset.id === selectedId) entry.setAttribute("aria-current", "true");
      else entry.removeAttribute("aria-current");
    }
  }

  function matchesFilters(trace) {
    if (kindFilter.value === "kept" && !trace.kept) return false;
    if (kindFilter.value === "errors" && !trace.errors && !trace.logged) return false;
    if (kindFilter.value === "retries" && !trace.retries) return false;
    const text = [trace.from, trace.about, trace.failure, trace.logged, trace.fields, trace.name].join("\n").toLowerCase();
    const words = textFilter.value.toLowerCase().split(/\s+/);
    return words.every((word) => text.includes(word) || (word.length >= MIN_ID_PREFIX_LENGTH && trace.id.startsWith(word)));
  }

  /** Resets the selection, because the first data has arrived or the service has started a new database. */
  function switchDatabase() {
    if (databaseId) {
      selectedId = null;
      displayed = null;
    }
    databaseId = store.run;
    if (selectedId === null) {
      waterfall.replaceChildren(h("p", { class: "empty" }, "No trace has arrived yet."));
      selectLinked();
    }
  }

  /** Redraws the panel. Unless `force` is true, the list stays as it is while the user is pointing at it or navigating it. */
  function draw(force = false) {
    const isNewDatabase = databaseId !== store.run;
    if (isNewDatabase) switchDatabase();
    const recent = new Map([...store.of("trace"), ...store.of("failed")]);
    const traces = searchResults() ?? [...recent.values()].sort((a, b) => b.at - a.at);
    const matching = traces.filter(matchesFilters);
    if (force || isNewDatabase || !isInteracting(list) || !listedTraces.length) {
      listedTraces = matching;
      arrange(list, matching.map((trace) => entries.get(`${trace.id} ${trace.count} ${listTime(trace.at)} ${failureText(trace)}`, trace)));
      entries.sweep();
    }
    const isPaused = matching.length > 0 && matching[0].id !== listedTraces[0].id;
    const total = searchResults() ? `${plural(traces.length, "trace")} found` : plural(traces.length, "recent trace");
    say(at("traces-status"), `${matching.length} of ${total}${isPaused ? ", paused" : ""}`);
    const id = selectedId ?? initialTrace(traces)?.id;
    if (id !== undefined) select(id);
  }

  kindFilter.addEventListener("change", () => draw(true));
  textFilter.addEventListener("input", () => draw(true));
  list.addEventListener("pointerleave", () => draw());
  list.addEventListener("focusout", () => queueMicrotask(() => draw()));
  addEventListener("hashchange", selectLinked);
  walkable(list, "button");
  walkable(waterfall, "summary");
  return { draw, select: selectAndLink, deselect, deselectIfUnlisted, selectLinked };
}
