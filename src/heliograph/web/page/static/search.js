// SPDX-License-Identifier: Apache-2.0
// Full-text search of all stored traces and logs. While there is a query, the panels show its results.

import { at, say } from "./dom.js";
import { plural } from "./format.js";

const DEBOUNCE_MS = 400;
const MAX_RESULTS = 200;

/** `ask(path)` fetches JSON. `changed()` is called when the results in the panel's `found` property change. */
export function searchPanel(ask, changed) {
  const text = at("search-text");
  const panel = { found: null, repeat: () => panel.found && search() };
  let timer = 0;
  let running = null;

  function show(found, status) {
    panel.found = found;
    say(at("search-said"), status);
    changed();
  }

  /** Fetches results page by page, because the server only searches for half a second per request. */
  async function search() {
    clearTimeout(timer);
    running?.abort();
    const query = text.value.trim();
    if (!query) return show(null, "");
    const controller = (running = new AbortController());
    const traces = new Map();
    const logs = new Map();
    let rest = "";
    say(at("search-said"), "searching");
    try {
      do {
        const part = await ask(`search?text=${encodeURIComponent(query)}&rest=${rest}`, controller.signal);
        if (running !== controller) return;
        for (const trace of part.traces) traces.set(trace.id, trace);
        for (const [key, log] of part.logs) logs.set(key, log);
        rest = part.rest;
        const more = rest === null ? "found" : traces.size + logs.size < MAX_RESULTS ? "so far" : "and more; refine the search";
        const status = `${plural(traces.size, "trace")}, ${plural(logs.size, "log event")} ${more}`;
        show({ traces: [...traces.values()], logs: [...logs].reverse() }, status);
      } while (rest !== null && traces.size + logs.size < MAX_RESULTS);
    } catch (error) {
      if (running === controller) show(null, `The search failed: ${error.message}`);
    }
  }

  text.addEventListener("input", () => {
    clearTimeout(timer);
    timer = setTimeout(search, text.value.trim() ? DEBOUNCE_MS : 0);
  });
  at("search").addEventListener("submit", (event) => {
    event.preventDefault();
    search();
  });
  return panel;
}
