// SPDX-License-Identifier: Apache-2.0
// Entry point of the live page: wires up the panels and polls the service for updates.

import { at, say } from "./dom.js";
import { clock, plural } from "./format.js";
import { goTo, showPage } from "./pages.js";
import { ask, poll } from "./poll.js";
import { Store } from "./store.js";
import { tracesPanel } from "./traces.js";

showPage();
addEventListener("hashchange", showPage);

const store = new Store();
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
  routes.draw(true);
  changes.draw(true);
});

const plan = drawing(store, [
  { panel: { draw: drawHead }, topics: ["head"], pause: 0 },
  { panel: overviewPanel(store, { inTrace: showTrace, inLogs: searchLogs }), topics: ["overview"], pause: 1000 },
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
  const { workers, oldest, dropped, trouble, missing_packages: missing } = store.one("head");
  const alive = workers.filter((each) => !each.ended);
  const silent = alive.filter((each) => each.silent);
  // A worker is only known after its first span or log event, so the list may be empty even though one has responded.
  const parts = alive.length ? [plural(alive.length - silent.length, "worker")] : [];
  if (silent.length) parts.push(`unresponsive: ${silent.map((each) => each.name).join(", ")}`);
  if (oldest !== null) parts.push(`since ${clock(oldest).slice(0, 8)}`);
  // Workers that can't write to the database can't update their drop counts either.
  if (!trouble) parts.push(dropped ? `${dropped} dropped` : "nothing dropped");
  say(at("kept-said"), parts.join(" · "));
  at("kept-said").classList.toggle("bad", silent.length + dropped > 0);
  at("missing-said").hidden = !missing.length;
  say(at("missing-said"), `Some libraries aren't instrumented. To trace them: pip install "heliograph[otel]" ${missing.join(" ")}`);
  const names = new Set(workers.map((each) => each.name.split(":")[0]));
  say(at("service"), [...names].join(", ") || "heliograph");
}

// The prefix of the server's response to a storage error.
const STORAGE_ERROR_PREFIX = "The live page is off";
let lostAt = null;

function show({ state, error }) {
  const off = error?.message.startsWith(STORAGE_ERROR_PREFIX);
  const denied = error?.status === 401 || error?.status === 403;
  lostAt = state === "lost" ? (lostAt ?? Date.now()) : null;
  const reason = denied ? "logged out" : off ? "off" : "no response";
  say(at("stream"), lostAt === null ? state : `${reason} since ${clock(lostAt).slice(0, 5)}, retrying`);
  at("stream").className = `stream ${state}`;
  document.body.className = state;
  at("kept-said").hidden = state === "lost"; // the worker list and drop counts are stale
  const trouble = store.one("head")?.trouble;
  const cause = off || denied ? error.message : trouble && `New requests aren't being recorded: ${trouble}`;
  at("trouble-said").hidden = !cause;
  say(at("trouble-said"), cause || "");
}

let seen = "";
const latest = () => ask(`latest${seen ? `?since=${encodeURIComponent(seen)}` : ""}`);
const pollNow = poll(latest, (update) => {
  if (update.hello) {
    // The service has started a new database. Throttled panels would otherwise keep showing the old data.
    if (seen && update.hello.anew) for (const panel of [filters, routes, changes]) panel.draw(true);
    seen = update.seen;
    store.hello(update.hello);
    store.take(update.items);
  }
  show(update);
  plan();
});
