// SPDX-License-Identifier: Apache-2.0
// Full-text search of all stored traces and logs. While there is a query, the panels show its results.

import { at, say } from "./dom.js";
import { plural } from "./format.js";

const DEBOUNCE_MS = 400;
const MAX_RESULTS = 200;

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
    // Once the list is full, the search only continues for a whole-word match, which ranks above all others.
    let isFull = false;
    let isDone = false;
    say(at("search-status"), "searching");
    try {
      do {
        const path = `search?text=${encodeURIComponent(query)}&rest=${cursor}&whole=${isFull}`;
        const page = await ask(path, controller.signal);
        if (activeSearch !== controller) return;
        const hadTraces = traces.size > 0;
        for (const trace of page.traces) traces.set(trace.id, trace);
        for (const [key, log] of page.logs) logs.set(key, log);
        cursor = page.rest;
        const bestFirst = [...traces.values()].sort((a, b) => b.exact - a.exact || b.at - a.at);
        const isComplete = cursor === null && !isFull;
        const hasWholeWords = bestFirst[0]?.exact || (isFull && page.logs.length > 0);
        isFull = traces.size + logs.size >= MAX_RESULTS;
        isDone = cursor === null || (isFull && hasWholeWords);
        const more = isComplete ? "found" : isDone ? "and more; refine the search" : "so far";
        const status = `${plural(traces.size, "trace")}, ${plural(logs.size, "log event")} ${more}`;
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
