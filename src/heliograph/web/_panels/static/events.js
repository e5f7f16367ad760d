// SPDX-License-Identifier: Apache-2.0
// The log panel: log events, newest first, filtered by text and severity.

import { attributeTable, STACK } from "./attributes.js";
import { arrange, at, h, isInteracting, ElementCache, say, walkable } from "./dom.js";
import { clock, datePrefix, listTime, plain, plural, severity, short } from "./format.js";

/** Returns whether a row's text contains every search term, and none of the terms prefixed with "-". */
function matches(text, searchTerms) {
  return searchTerms.every((term) => (term.startsWith("-") ? !text.includes(term.slice(1)) : text.includes(term)));
}

function splitTerms(text) {
  return text.toLowerCase().split(/\s+/).filter((term) => term && term !== "-");
}

/** Returns the attributes that a row shows: the exception first, and no source location or stack trace. */
function rowAttributes({ attributes }) {
  const isException = ([key]) => Number(key.startsWith("exception."));
  return Object.entries(attributes)
    .filter(([key]) => key !== STACK && !key.startsWith("code."))
    .sort((a, b) => isException(b) - isException(a));
}

/** Returns the text that the panel's filter searches: the name, the message and the row's attributes. */
function filterText(log) {
  const attributes = rowAttributes(log).map(([field, value]) => `${field}=${plain(value)}`);
  return [log.name, plain(log.body ?? ""), ...attributes].join("\n").toLowerCase();
}

function logDetails(log, catalog, showTrace) {
  return h(
    "div",
    { class: "about" },
    log.body === null ? null : h("p", {}, plain(log.body)),
    attributeTable(log.attributes),
    h("p", { class: "quiet" }, `${datePrefix(log.at)}${clock(log.at)}, from ${log.from}`, log.trace ? `, in trace ${log.trace}` : ""),
    log.trace ? h("button", { type: "button", onclick: () => showTrace(log.span ? `${log.trace}.${log.span}` : log.trace) }, "Show trace") : null,
    catalog.has(log.name) ? h("button", { type: "button", onclick: () => catalog.open(log.name, "event") }, "Show in catalog") : null,
  );
}

/**
 * Shows the log events of the `log` topic, or the `[key, event]` pairs that `searchResults()` returns.
 *
 * `catalog` opens an event's catalog entry, and `showTrace(id)` shows its trace.
 */
export function eventsPanel(store, { catalog, showTrace, searchResults }) {
  const list = at("event-list");
  const minSeverity = at("event-severity");
  const name = at("event-name");
  let databaseId = "";

  const rows = new ElementCache((key, log) => {
    const level = severity(log.severity);
    const attributes = rowAttributes(log).map(([field, value]) => [h("i", {}, `${field}=`), `${plain(value)}  `]);
    const row = h(
      "details",
      { class: `event ${level}` },
      h(
        "summary",
        {},
        h("span", { class: "at" }, listTime(log.at)),
        h("span", { class: "severity" }, level),
        h("span", { class: "who" }, short(log.from)),
        h("span", { class: "what" }, log.name || plain(log.body)),
        h("span", { class: "words" }, attributes),
      ),
    );
    // Details are rendered on first expansion, because there are hundreds of rows.
    row.addEventListener("toggle", () => row.open && row.children.length === 1 && row.append(logDetails(log, catalog, showTrace)));
    return row;
  });

  function draw(force = false) {
    if (databaseId !== store.run) {
      databaseId = store.run;
      force = true;
    }
    const searchTerms = splitTerms(name.value);
    const minLevel = Number(minSeverity.value);
    // Processes send their events in batches, so they arrive out of order. Only search results have a rank.
    const logs = [...(searchResults() ?? store.of("log"))].reverse().sort(([, a], [, b]) => b.rank - a.rank || b.at - a.at);
    const matching = logs.filter(([, log]) => log.severity >= minLevel && matches(filterText(log), searchTerms));
    const isPaused = !force && isInteracting(list) && list.children.length > 0;
    if (!isPaused) {
      // The server reuses the keys of expired events, so the time is part of a row's identity.
      arrange(list, matching.map(([key, log]) => rows.get(`${databaseId} ${key} ${log.at} ${datePrefix(log.at)}`, log)));
      rows.sweep();
    }
    const total = searchResults() ? `${plural(logs.length, "event")} found` : `the latest ${plural(logs.length, "event")}`;
    say(at("events-status"), `${matching.length} of ${total}${isPaused ? ", paused" : ""}`);
  }

  minSeverity.addEventListener("change", () => draw(true));
  name.addEventListener("input", () => draw(true));
  list.addEventListener("pointerleave", () => draw());
  list.addEventListener("focusout", () => queueMicrotask(() => draw()));
  walkable(list, "summary");
  return { draw };
}
