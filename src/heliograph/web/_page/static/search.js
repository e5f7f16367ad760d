// SPDX-License-Identifier: Apache-2.0
// Full-text search of all stored traces and logs. While there is a query, the panels show its results.

import { at, say } from "./dom.js";
import { activeFilters } from "./filters.js";
import { plural } from "./format.js";

const DEBOUNCE_MS = 400;
const MAX_RESULTS = 200;
// Beyond that, the search only continues for better matches, up to this total.
const MAX_RESULTS_WITH_BETTER = 1000;
// The server's rank for a match in a path or an ID.
const TOP_RANK = 2;

/** Returns the lowest rank that would improve on the best trace or on the best log event. */
function nextRank(traces, logs) {
  const lists = [traces, logs].filter((results) => results.size > 0);
  return 1 + Math.min(...lists.map((results) => Math.max(...results.values().map((result) => result.rank))));
}

/**
 * `ask(path)` fetches JSON. `onChange(hadTraces)` is called when the results in the panel's `results` property change.
 * `hadTraces` is true if an earlier page of the same search has already found traces.
 */
export function searchPanel(ask, onChange) {
  const input = at("search-text");
  const panel = { results: null, repeat: () => panel.results && search() };
  let timer = 0;
  let activeSearch = null;

  function show(results, status, hadTraces = false) {
    panel.results = results;
    say(at("search-status"), status);
    onChange(hadTraces);
  }

  /** Fetches results page by page, because the server only searches for half a second per request. */
  async function search() {
    clearTimeout(timer);
    activeSearch?.abort();
    activeSearch = null;
    const query = input.value.trim();
    if (!query) return show(null, "");
    const controller = (activeSearch = new AbortController());
    const traces = new Map();
    const logs = new Map();
    let cursor = "";
    let minRank = 0;
    let isDone = false;
    say(at("search-status"), "searching");
    try {
      do {
        const path = `search?text=${encodeURIComponent(query)}&rest=${cursor}&rank=${minRank}`;
        const page = await ask(path, controller.signal);
        if (activeSearch !== controller) return;
        const hadTraces = traces.size > 0;
        for (const trace of page.traces) traces.set(trace.id, trace);
        for (const [key, log] of page.logs) logs.set(key, log);
        cursor = page.rest;
        const bestFirst = [...traces.values()].sort((a, b) => b.rank - a.rank || b.at - a.at);
        const count = traces.size + logs.size;
        const isComplete = cursor === null && minRank === 0 && count < MAX_RESULTS_WITH_BETTER;
        if (count >= MAX_RESULTS) minRank = nextRank(traces, logs);
        isDone = cursor === null || minRank > TOP_RANK || count >= MAX_RESULTS_WITH_BETTER;
        const more = isComplete ? "found" : isDone ? "and more; refine the search" : "so far";
        const filterNote = activeFilters().length ? ` (filtered by ${activeFilters().join(", ")})` : "";
        const status = `${plural(traces.size, "trace")}, ${plural(logs.size, "log event")} ${more}${filterNote}`;
        show({ traces: bestFirst, logs: [...logs].reverse() }, status, hadTraces);
      } while (!isDone);
    } catch (error) {
      if (activeSearch === controller) show(null, `The search failed: ${error.message}`);
    }
  }

  input.addEventListener("input", () => {
    clearTimeout(timer);
    timer = setTimeout(search, input.value.trim() ? DEBOUNCE_MS : 0);
  });
  at("search").addEventListener("submit", (event) => {
    event.preventDefault();
    search();
  });
  return panel;
}
