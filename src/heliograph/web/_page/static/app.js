// SPDX-License-Identifier: Apache-2.0
// Entry point of the live page: wires up the panels and polls the service for updates.

import { at, say } from "./dom.js";
import { minuteTime, plural, traceIdOf } from "./format.js";
import { Instance } from "./instance.js";
import { followHash, goTo, showPage } from "./pages.js";
import { poll } from "./poll.js";
import { linkedTraceId } from "./sharing.js";
import { Store } from "./store.js";
import { tracesPanel } from "./traces.js";

showPage();
addEventListener("hashchange", followHash);

const store = new Store();
const instance = new Instance();
const ask = (path, signal) => instance.ask(path, signal);
// When polling started to fail or a response became overdue, or null while it succeeds.
let lostAt = null;
let search = null;
const traces = tracesPanel(store, {
  searchResults: () => search?.results?.traces ?? null,
  load: (id) => ask(`trace?id=${encodeURIComponent(id)}`),
});
// Load a linked trace first, so that the other panels don't compete with it for the server or the browser.
await traces.selectLinked();
const [
  { catalogPanel },
  { createRedrawScheduler },
  { eventsPanel },
  { filtersPanel },
  { metricsPanel },
  { changesPanel, overviewPanel, routesPanel },
  { searchPanel },
] = await Promise.all(["catalog", "drawing", "events", "filters", "metrics", "overview", "search"].map((name) => import(`./${name}.js`)));

const catalogBrowser = catalogPanel();
const catalog = {
  has: catalogBrowser.has,
  open(name, type) {
    goTo("#catalog");
    catalogBrowser.open(name, type);
  },
};
// The trace that the search has selected.
let bestMatchId = null;
search = searchPanel(ask, (hadTraces) => {
  const best = search.results?.traces[0];
  if (search.results && !best) traces.deselect();
  // Further pages of results must not undo what the user has selected in the meantime.
  const maySelect = !hadTraces || (bestMatchId !== null && linkedTraceId() === bestMatchId);
  if (search.results && maySelect && location.hash !== "#events") {
    goTo("#requests");
    bestMatchId = best?.id ?? null;
    if (best) traces.select(best.id);
  }
  showPage();
  traces.draw(true);
  events.draw(true);
});
const events = eventsPanel(store, { catalog, showTrace, searchResults: () => search.results?.logs ?? null });

const routes = routesPanel(store, ask, { showTrace });
const changes = changesPanel(ask, { showTrace });
// Whether the filters have changed since the last update.
let hasNewFilters = false;
const filters = filtersPanel(ask, () => {
  cursor = "";
  hasNewFilters = true;
  pollNow();
  search.repeat();
  routes.draw(true);
  changes.draw(true);
});

const overview = overviewPanel(store, { showTrace, searchLogs, isStale: () => lostAt !== null, hasOtherInstances: () => instance.hasOthers });
const scheduleRedraw = createRedrawScheduler(store, [
  { panel: { draw: drawHead }, topics: ["head"], interval: 0 },
  { panel: overview, topics: ["overview"], interval: 1000 },
  { panel: filters, topics: ["overview"], interval: 1000 },
  { panel: changes, topics: ["overview"], interval: 1000 },
  { panel: routes, topics: ["overview"], interval: 1000 },
  { panel: traces, topics: ["trace", "failed", "log"], interval: 1000 },
  { panel: events, topics: ["log"], interval: 500 },
  { panel: metricsPanel(store, { catalog, load: loadMetric }), topics: ["series", "head"], interval: 1000 },
]);

function loadMetric(name) {
  return ask(`metric?name=${encodeURIComponent(name)}`);
}

function showTrace(id) {
  goTo("#requests");
  traces.select(id);
  at("traces").scrollIntoView({ block: "start" });
  at("waterfall").scrollIntoView({ block: "nearest" }); // on a phone, it is below the list
}

function searchLogs(text) {
  at("search-text").value = text;
  goTo("#events");
  at("search").requestSubmit();
}

function drawHead() {
  const { host, workers, oldest, dropped, observed, missing_packages: missing } = store.one("head");
  const alive = workers.filter((worker) => !worker.ended);
  const silent = alive.filter((worker) => worker.silent);
  // A worker is only known after its first span or log event, so the list may be empty even though one has responded.
  // The count includes any process that records data, such as a server's master that has preloaded the application.
  const parts = alive.length ? [plural(alive.length - silent.length, "process", "processes")] : [];
  if (alive.length && observed === "received") parts[0] += " seen recently"; // senders don't report their exit
  if (host) parts.push(`host ${host}`);
  if (silent.length) parts.push(`unresponsive: ${silent.map((worker) => worker.name).join(", ")}`);
  if (oldest !== null) parts.push(`since ${minuteTime(oldest)}`);
  if (dropped) parts.push(`${dropped} dropped`);
  say(at("recording-status"), parts.join(" · "));
  at("recording-status").classList.toggle("bad", silent.length + dropped > 0);
  at("instances-warning").hidden = !instance.hasOthers;
  say(
    at("instances-warning"),
    `More than one instance of the service has responded. This page only shows one${host ? `, on ${host},` : ""} ` +
      "and misses the others' requests and failures. To see them all, export to a backend over OTLP.",
  );
  at("missing-packages").hidden = !missing.length;
  say(at("missing-packages"), `Some libraries aren't instrumented. To trace them: pip install ${missing.join(" ")} opentelemetry-sdk`);
  const names = new Set(workers.map((worker) => worker.name.split(":")[0]));
  say(at("service"), [...names].join(", ") || "heliograph");
}

// How the server's responses to a storage error and to an exception in `authorize` start.
const STORAGE_ERROR_PREFIX = "The live page is off";
const CHECK_FAILED_PREFIX = "The access check failed";

/** Names the reason for a failed poll, or returns null if the page's server didn't give one. */
function rejectionReason(error) {
  if (error.message.startsWith(STORAGE_ERROR_PREFIX)) return "off";
  if (error.message.startsWith(CHECK_FAILED_PREFIX)) return "access check failing";
  if (error.status === 401) return "logged out";
  return error.status === 403 ? "access denied" : null;
}

function showConnectionState({ state, error }) {
  const reason = error ? rejectionReason(error) : null;
  lostAt = state === "lost" ? (lostAt ?? Date.now()) : null;
  if (lostAt !== null && store.one("overview")) overview.draw();
  say(at("stream"), lostAt === null ? state : `${reason ?? "no response"} since ${minuteTime(lostAt)}, retrying`);
  at("stream").className = `stream ${state}`;
  document.body.className = state;
  at("recording-status").hidden = state === "lost"; // the worker list and drop counts are stale
  const trouble = store.one("head")?.trouble;
  const cause = reason ? error.message : trouble && `New requests aren't being recorded: ${trouble}`;
  at("error-banner").hidden = !cause;
  say(at("error-banner"), cause || "");
}

// The position after the last update, from which the next poll continues.
let cursor = "";
// Updates don't report what has expired, so the page replaces all of its data at this interval.
const FULL_UPDATE_INTERVAL_MS = 5 * 60 * 1000;
let fullUpdateAt = 0;

function latest() {
  if (Date.now() - fullUpdateAt > FULL_UPDATE_INTERVAL_MS) cursor = "";
  if (cursor) return ask(`latest?since=${encodeURIComponent(cursor)}`);
  fullUpdateAt = Date.now();
  return ask("latest");
}

/** When a trace gains a second request, the server replaces its summary with one for each request. */
function forgetSplitTraces(items) {
  for (const [topic, key] of items) {
    if (topic !== "trace" || traceIdOf(key) === key) continue;
    store.of("trace").delete(traceIdOf(key));
    store.of("failed").delete(traceIdOf(key));
  }
}

function applyUpdate(update) {
  if (update.hello) {
    const isOtherDatabase = cursor && update.hello.anew;
    cursor = update.seen;
    store.hello(update.hello);
    store.take(update.items);
    forgetSplitTraces(update.items);
    if (hasNewFilters && !search.results) traces.deselectIfUnlisted();
    hasNewFilters = false;
    instance.show(update.hello.run, store.one("head").host);
    // Throttled panels would otherwise keep showing the old data.
    if (isOtherDatabase) for (const panel of [filters, routes, changes]) panel.draw(true);
  }
  showConnectionState(update);
  scheduleRedraw();
}

const pollNow = poll(latest, applyUpdate, () => showConnectionState({ state: "lost" }));
