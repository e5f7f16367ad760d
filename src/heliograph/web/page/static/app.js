// SPDX-License-Identifier: Apache-2.0
// Entry point of the live page: wires up the panels and polls the service for updates.

import { at, say } from "./dom.js";
import { clock, plural } from "./format.js";
import { Instance } from "./instance.js";
import { goTo, showPage } from "./pages.js";
import { poll } from "./poll.js";
import { Store } from "./store.js";
import { tracesPanel } from "./traces.js";

showPage();
addEventListener("hashchange", showPage);

const store = new Store();
const instance = new Instance();
const ask = (path, signal) => instance.ask(path, signal);
// When polling started to fail, or null while it succeeds.
let lostAt = null;
let search = null;
const traces = tracesPanel(store, {
  found: () => search?.found?.traces ?? null,
  load: (id) => ask(`trace?id=${encodeURIComponent(id)}`),
});
// Load a linked trace first, so that the other panels don't compete with it for the server or the browser.
await traces.chooseLinked();
const others = ["catalog", "drawing", "events", "filters", "metrics", "overview", "search"].map((name) => import(`./${name}.js`));
const { catalogPanel, changesPanel, drawing, eventsPanel, filtersPanel, metricsPanel, overviewPanel, routesPanel, searchPanel } =
  Object.assign({}, ...(await Promise.all(others)));

const entries = catalogPanel(store);
const catalog = {
  has: entries.has,
  open(name) {
    goTo("#catalog");
    entries.open(name);
  },
};
search = searchPanel(ask, () => {
  const first = search.found?.traces[0];
  const inLogs = location.hash === "#events";
  if (search.found && !inLogs) goTo("#requests");
  if (first !== undefined && !inLogs) traces.choose(first.id);
  showPage();
  traces.draw(true);
  events.draw(true);
});
const events = eventsPanel(store, { catalog, inTrace: showTrace, found: () => search.found?.logs ?? null });

const routes = routesPanel(ask, { inTrace: showTrace });
const changes = changesPanel(ask, { inTrace: showTrace });
const filters = filtersPanel(ask, () => {
  seen = "";
  pollNow();
  search.repeat();
  routes.draw(true);
  changes.draw(true);
});

const overview = overviewPanel(store, { inTrace: showTrace, inLogs: searchLogs, isStale: () => lostAt !== null, hasOtherInstances: () => instance.hasOthers });
const plan = drawing(store, [
  { panel: { draw: drawHead }, topics: ["head"], pause: 0 },
  { panel: overview, topics: ["overview"], pause: 1000 },
  { panel: filters, topics: ["overview"], pause: 1000 },
  { panel: changes, topics: ["overview"], pause: 1000 },
  { panel: routes, topics: ["overview"], pause: 1000 },
  { panel: traces, topics: ["trace", "failed"], pause: 1000 },
  { panel: events, topics: ["log"], pause: 500 },
  { panel: metricsPanel(store, { catalog, load: loadMetric }), topics: ["series"], pause: 1000 },
]);

function loadMetric(name) {
  return ask(`metric?name=${encodeURIComponent(name)}`);
}

function showTrace(id) {
  goTo("#requests");
  traces.choose(id);
  at("traces").scrollIntoView({ block: "start" });
  at("waterfall").scrollIntoView({ block: "nearest" }); // on a phone, it is below the list
}

function searchLogs(text) {
  at("search-text").value = text;
  goTo("#events");
  at("search").requestSubmit();
}

function drawHead() {
  const { host, workers, oldest, dropped, trouble, missing_packages: missing } = store.one("head");
  const alive = workers.filter((each) => !each.ended);
  const silent = alive.filter((each) => each.silent);
  // A worker is only known after its first span or log event, so the list may be empty even though one has responded.
  // The count includes any process that records data, such as a server's master that has preloaded the application.
  const parts = alive.length ? [plural(alive.length - silent.length, "process", "processes")] : [];
  if (host) parts.push(`host ${host}`);
  if (silent.length) parts.push(`unresponsive: ${silent.map((each) => each.name).join(", ")}`);
  if (oldest !== null) parts.push(`since ${clock(oldest).slice(0, 8)}`);
  // Workers that can't write to the database can't update their drop counts either.
  if (!trouble) parts.push(dropped ? `${dropped} dropped` : "nothing dropped");
  say(at("kept-said"), parts.join(" · "));
  at("kept-said").classList.toggle("bad", silent.length + dropped > 0);
  at("instances-warning").hidden = !instance.hasOthers;
  say(
    at("instances-warning"),
    `More than one instance of the service has responded. This page only shows one${host ? `, on ${host},` : ""} ` +
      "and misses the others' requests and failures. To see them all, export to a backend over OTLP.",
  );
  at("missing-said").hidden = !missing.length;
  say(at("missing-said"), `Some libraries aren't instrumented. To trace them: pip install "heliograph[otel]" ${missing.join(" ")}`);
  const names = new Set(workers.map((each) => each.name.split(":")[0]));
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

function show({ state, error }) {
  const reason = error ? rejectionReason(error) : null;
  lostAt = state === "lost" ? (lostAt ?? Date.now()) : null;
  if (lostAt !== null && store.one("overview")) overview.draw();
  say(at("stream"), lostAt === null ? state : `${reason ?? "no response"} since ${clock(lostAt).slice(0, 5)}, retrying`);
  at("stream").className = `stream ${state}`;
  document.body.className = state;
  at("kept-said").hidden = state === "lost"; // the worker list and drop counts are stale
  const trouble = store.one("head")?.trouble;
  const cause = reason ? error.message : trouble && `New requests aren't being recorded: ${trouble}`;
  at("trouble-said").hidden = !cause;
  say(at("trouble-said"), cause || "");
}

let seen = "";
const latest = () => ask(`latest${seen ? `?since=${encodeURIComponent(seen)}` : ""}`);
const pollNow = poll(latest, (update) => {
  if (update.hello) {
    const isOtherDatabase = seen && update.hello.anew;
    seen = update.seen;
    store.hello(update.hello);
    store.take(update.items);
    instance.show(update.hello.run, store.one("head").host);
    // Throttled panels would otherwise keep showing the old data.
    if (isOtherDatabase) for (const panel of [filters, routes, changes]) panel.draw(true);
  }
  show(update);
  plan();
});
