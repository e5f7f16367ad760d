// SPDX-License-Identifier: Apache-2.0
// The log panel: log events, newest first, filtered by name and severity.

import { attributeTable, STACK } from "./attributes.js";
import { arrange, at, h, isInteracting, ElementCache, say, walkable } from "./dom.js";
import { clock, plain, plural, severity, short } from "./format.js";

const MAX_ROWS = 200;

/** Returns whether a name contains every search term, and none of the terms prefixed with "-". */
export function matches(name, searchTerms) {
  return searchTerms.every((part) => (part.startsWith("-") ? !name.includes(part.slice(1)) : name.includes(part)));
}

export function parts(text) {
  return text.toLowerCase().split(/\s+/).filter((part) => part && part !== "-");
}

/** Returns the attributes that a row shows: the exception first, and no source location or stack trace. */
function rowAttributes({ attributes }) {
  const isException = ([key]) => Number(key.startsWith("exception."));
  return Object.entries(attributes)
    .filter(([key]) => key !== STACK && !key.startsWith("code."))
    .sort((a, b) => isException(b) - isException(a));
}

function about(log, catalog, inTrace) {
  return h(
    "div",
    { class: "about" },
    log.body === null ? null : h("p", {}, plain(log.body)),
    attributeTable(log.attributes),
    h("p", { class: "quiet" }, `from ${log.from}`, log.trace ? `, in trace ${log.trace}` : ""),
    log.trace && inTrace ? h("button", { type: "button", onclick: () => inTrace(log.trace) }, "Show trace") : null,
    catalog.has(log.name) ? h("button", { type: "button", onclick: () => catalog.open(log.name) }, "Show in catalog") : null,
  );
}

/**
 * Shows the log events of the `log` topic, or the `[key, event]` pairs that `found()` returns.
 *
 * `catalog` opens an event's catalog entry, and `inTrace(id)` shows its trace.
 */
export function eventsPanel(store, { catalog, inTrace = null, found = () => null }) {
  const list = at("event-list");
  const minSeverity = at("event-severity");
  const name = at("event-name");
  let run = "";

  const rows = new ElementCache((key, log) => {
    const word = severity(log.severity);
    const words = rowAttributes(log).map(([field, value]) => [h("i", {}, `${field}=`), `${plain(value)}  `]);
    const row = h(
      "details",
      { class: `event ${word}` },
      h(
        "summary",
        {},
        h("span", { class: "at" }, clock(log.at)),
        h("span", { class: "severity" }, word),
        h("span", { class: "who" }, short(log.from)),
        h("span", { class: "what" }, log.name || plain(log.body)),
        h("span", { class: "words" }, words),
      ),
    );
    // Details are rendered on first expansion, because there are hundreds of rows.
    row.addEventListener("toggle", () => row.open && row.children.length === 1 && row.append(about(log, catalog, inTrace)));
    return row;
  });

  function draw(forced = false) {
    if (run !== store.run) {
      run = store.run;
      forced = true;
    }
    const searchTerms = parts(name.value);
    const from = Number(minSeverity.value);
    // Processes send their events in batches, so they arrive out of order.
    const all = [...(found() ?? store.of("log"))].reverse().sort(([, a], [, b]) => b.at - a.at);
    const matching = all.filter(([, log]) => log.severity >= from && matches((log.name || plain(log.body)).toLowerCase(), searchTerms));
    const isPaused = !forced && isInteracting(list) && list.children.length > 0;
    if (!isPaused) {
      arrange(list, matching.slice(0, MAX_ROWS).map(([key, log]) => rows.get(`${run} ${key}`, log)));
      rows.sweep();
    }
    say(
      at("events-said"),
      `${matching.length} of the latest ${plural(all.length, "event")}${isPaused ? ", paused" : ""}`,
    );
  }

  minSeverity.addEventListener("change", () => draw(true));
  name.addEventListener("input", () => draw(true));
  list.addEventListener("pointerleave", () => draw());
  list.addEventListener("focusout", () => queueMicrotask(() => draw()));
  walkable(list, "summary");
  return { draw: (forced = false) => draw(forced) };
}
