// SPDX-License-Identifier: Apache-2.0
// The live page of a service: the latest traces and log events of all its workers, and a search of all that is kept.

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
// The request of a link comes first: the other parts would take the time of the service and of the browser from it.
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
  again();
  routes.draw(true);
  changes.draw(true);
});

const plan = drawing(store, [
  { panel: { draw: drawHead }, topics: ["head"], pause: 0 },
  { panel: overviewPanel(store, { inTrace: showTrace }), topics: ["overview"], pause: 1000 },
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

function drawHead() {
  const { workers, oldest, dropped, trouble, missing_packages: missing } = store.one("head");
  const living = workers.filter((each) => !each.ended);
  const silent = living.filter((each) => each.silent);
  // A worker is known from its first span or log event on, so none may be known though one has answered.
  const parts = living.length ? [plural(living.length - silent.length, "worker")] : [];
  if (silent.length) parts.push(`silent: ${silent.map((each) => each.name).join(", ")}`);
  if (oldest !== null) parts.push(`since ${clock(oldest).slice(0, 8)}`);
  // While the workers can't write, they can't write how much they drop either.
  if (!trouble) parts.push(dropped ? `${dropped} dropped` : "nothing dropped");
  say(at("kept-said"), parts.join(" · "));
  at("kept-said").classList.toggle("bad", silent.length + dropped > 0);
  at("missing-said").hidden = !missing.length;
  say(at("missing-said"), `Some libraries of this service are not shown. To see them: pip install "heliograph[otel]" ${missing.join(" ")}`);
  const names = new Set(workers.map((each) => each.name.split(":")[0]));
  say(at("service"), [...names].join(", ") || "heliograph");
}

// How the service begins the cause if its folder or its disk fails.
const OFF = "The live page is off";
let lostAt = null;

function show({ state, error }) {
  const off = error?.message.startsWith(OFF);
  const denied = error?.status === 401 || error?.status === 403;
  lostAt = state === "lost" ? (lostAt ?? Date.now()) : null;
  const reason = denied ? "logged out" : off ? "off" : "no answer";
  say(at("stream"), lostAt === null ? state : `${reason} since ${clock(lostAt).slice(0, 5)}, trying again`);
  at("stream").className = `stream ${state}`;
  document.body.className = state;
  at("kept-said").hidden = state === "lost"; // the page no longer knows which workers live, or what they drop
  const trouble = store.one("head")?.trouble;
  const cause = off || denied ? error.message : trouble && `The page misses new requests: ${trouble}`;
  at("trouble-said").hidden = !cause;
  say(at("trouble-said"), cause || "");
}

let seen = "";
const latest = () => ask(`latest${seen ? `?since=${encodeURIComponent(seen)}` : ""}`);
const again = poll(latest, (news) => {
  if (news.hello) {
    // The service has begun a new file: the panels that ask seldom would show the old one for a while.
    if (seen && news.hello.anew) for (const panel of [filters, routes, changes]) panel.draw(true);
    seen = news.seen;
    store.hello(news.hello);
    store.take(news.items);
  }
  show(news);
  plan();
});
