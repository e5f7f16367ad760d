// SPDX-License-Identifier: Apache-2.0
// Overview panels for the last hour: requests per minute, grouped errors, changes since a deploy, and route statistics.

import { arrange, at, h, prose, routeName, s, say, walkable } from "./dom.js";
import { clock, describeFailure, duration, number, plural, withoutModule } from "./format.js";
import { throttle } from "./poll.js";

const CHART_MINUTES = 60;
const CHART_HEIGHT = 60;

/**
 * Sets up a list of buttons that open traces, as a single tab stop. Returns a function that renders its rows.
 * Unchanged rows and the focus position are preserved, because a redraw would otherwise swallow clicks and keystrokes.
 */
function traceLinks(id, showTrace) {
  const list = at(id);
  list.addEventListener("click", ({ target }) => {
    const button = target.closest("button");
    if (button) showTrace(button.value, button.dataset);
  });
  walkable(list, "button");
  return (lines) => {
    const previousRows = [...list.children];
    const focused = previousRows.indexOf(document.activeElement);
    arrange(list, lines.map((line, index) => (line.isEqualNode(previousRows[index]) ? previousRows[index] : line)));
    list.children[focused]?.focus({ preventScroll: true });
  };
}

function bar(index, top, height, kind) {
  return s("rect", { class: kind, x: index + 0.1, width: 0.8, y: top, height });
}

function chart(minutes, now) {
  const currentMinute = Math.floor(now / 60000);
  const maxCount = Math.max(1, ...minutes.map(([, count]) => count));
  const bars = minutes.flatMap(([minute, count, failed]) => {
    const index = CHART_MINUTES - 1 - (currentMinute - minute);
    const totalHeight = (count / maxCount) * CHART_HEIGHT;
    // The minimum height keeps one failure among thousands visible.
    const failedHeight = failed ? Math.max(2, (failed / maxCount) * CHART_HEIGHT) : 0;
    return [bar(index, CHART_HEIGHT - totalHeight, totalHeight, "all"), failedHeight ? bar(index, CHART_HEIGHT - failedHeight, failedHeight, "bad") : null];
  });
  return s(
    "svg",
    { viewBox: `0 0 ${CHART_MINUTES} ${CHART_HEIGHT}`, preserveAspectRatio: "none", role: "img", "aria-label": "Requests per minute" },
    bars,
  );
}

const SETUP_HINT = 'call `otel.configure("none", auto_instrument=True)` before you create the application.';
// The first checklist item on an empty page, by the source of its spans.
const SOURCE_MESSAGES = {
  libraries: "✓ heliograph records the spans of libraries that have an instrumentation.",
  application: "✓ heliograph receives spans from the application's own tracer provider.",
  heliograph: `! Only heliograph's own spans are recorded. To see the requests of a framework, ${SETUP_HINT}`,
  nothing: `! No spans are recorded. To see requests, ${SETUP_HINT}`,
};

function checklist(observed) {
  if (observed === "received") return ["→ Send data to the address that `heliograph collect` printed."];
  return [SOURCE_MESSAGES[observed], "✓ This page's own requests are excluded.", `→ Send a request to the service, such as \`curl ${location.origin}/\``];
}

function describeGroup({ failure, possible_cause: isPossibleCause, failed, handled, logged, took }) {
  const error = describeFailure(withoutModule(failure), isPossibleCause);
  if (failed) return h("b", {}, error || "failed");
  if (logged) return `logged ${error}`;
  return handled ? `succeeded despite ${error || "an error"}` : `slow, up to ${duration(took)}`;
}

/**
 * `showTrace(id)` shows a trace, and `searchLogs(text)` searches the logs for an exception that has no trace.
 * `isStale()` returns whether polling fails, and `hasOtherInstances()` whether the data only covers a part of the service.
 */
export function overviewPanel(store, { showTrace, searchLogs, isStale, hasOtherInstances }) {
  const renderRows = traceLinks("trouble-list", (id, { exception }) => (id ? showTrace(id) : searchLogs(`exception.type=${exception}`)));

  function line(group) {
    const others = group.routes > 1 ? ` and ${plural(group.routes - 1, "more route")}` : "";
    const slow = !group.failed && !group.handled;
    return h(
      "button",
      { type: "button", value: group.trace, "data-exception": group.failure.split(":")[0] },
      h("span", { class: "count" }, `${number(group.count)}×`),
      h("span", { class: "what" }, describeGroup(group)),
      h("span", { class: "at" }, clock(group.at).slice(0, 8)),
      h("span", { class: "more" }, [!slow && group.place, group.name ? group.name + others : "outside a request"].filter(Boolean).join(" · ")),
    );
  }

  return {
    draw() {
      const { minutes, troubles } = store.one("overview");
      const { now, observed } = store.one("head");
      const requestCount = minutes.reduce((total, [, count]) => total + count, 0);
      const failureCount = minutes.reduce((total, [, , failed]) => total + failed, 0);
      const requests = plural(number(requestCount), "request");
      const filtered = location.search.includes("only.");
      at("checklist").hidden = filtered || minutes.length + troubles.length > 0;
      // Rendered only once, so that redraws don't clear the user's text selection.
      if (!at("checklist").children.length) at("checklist").append(...checklist(observed).map((item) => h("li", {}, prose(item))));
      const hasErrors = failureCount > 0 || troubles.some((group) => group.failed || group.handled);
      let summary = filtered ? "No requests match these filters" : "Waiting for a request";
      if (hasErrors) summary = `${number(failureCount)} of ${requests} failed`;
      else if (requestCount > 0) summary = `No failures in ${requests}`;
      const scope = hasOtherInstances() ? " on this instance" : "";
      say(at("overview-title"), isStale() ? "Current status unknown" : summary + scope);
      at("minutes").replaceChildren(chart(minutes, now), h("p", {}, "an hour ago"), h("p", {}, "now"));
      const emptyText = minutes.length ? "No failed or slow requests." : "Nothing has been recorded yet.";
      const empty = h("p", { class: "empty" }, isStale() ? "The page isn't receiving updates." : emptyText);
      renderRows(troubles.length ? troubles.map(line) : [empty]);
    },
  };
}

/** Shows changes since the last deploy, or since yesterday. `ask(path)` fetches JSON, and `showTrace(id)` shows a trace. */
export function changesPanel(ask, { showTrace }) {
  const renderRows = traceLinks("change-list", showTrace);
  const percent = (value) => `${number(100 * value, 2)} %`;
  const failureOf = (change) => describeFailure(change.text, change.possible_cause);
  // Each returns the text of the chip, the description and the amount.
  const describeByKind = {
    new: (change) => ["new", h("b", {}, failureOf(change)), `${number(change.now)}×`],
    gone: (change) => ["gone", failureOf(change), `${number(change.before)}× before`],
    slower: (change) => ["slower", "p95 latency", `${duration(Math.round(change.before))} → ${duration(Math.round(change.now))}`],
    failing: (change) => ["fails more", "error rate", `${percent(change.before)} → ${percent(change.now)}`],
  };

  function line(change) {
    const [kind, text, amount] = describeByKind[change.kind](change);
    const chip = h("span", { class: `chip ${{ slower: "warn", gone: "quiet" }[change.kind] ?? "bad"}` }, kind);
    const name = routeName(change.name);
    return h("button", { type: "button", value: change.trace }, chip, name, h("span", { class: "number" }, amount), h("span", { class: "more" }, text));
  }

  function show(services) {
    const when = ({ version, at: time }) =>
      time === null ? "yesterday at this time" : `${version ? `${version} was deployed` : "the restart"} at ${clock(time).slice(0, 5)}`;
    const since = (service) => `${services.length > 1 ? `${service.service}, since` : "Since"} ${when(service)}`;
    at("changes").hidden = !services.length;
    const parts = services.map((service) => [
      // These statistics are only aggregated per deploy, so filters don't apply.
      h("h3", {}, since(service), location.search.includes("only.") ? " (unfiltered)" : ""),
      service.changes.every(({ kind }) => kind === "gone") ? [h("p", { class: "quiet" }, "No new failures or slower routes.")] : [],
      service.changes.map(line),
    ]);
    renderRows(parts.flat(2));
  }

  return { draw: throttle(() => ask("changes").then(show)) };
}

/** Shows statistics per route. `ask(path)` fetches JSON, and `showTrace(id)` shows a trace. */
export function routesPanel(ask, { showTrace }) {
  const renderRows = traceLinks("route-list", showTrace);

  function line(route) {
    return h(
      "button",
      { type: "button", title: "Show the slowest request", value: route.slowest },
      routeName(route.name),
      h("span", { class: "number" }, number(route.count)),
      h("span", { class: "number" }, route.failed ? h("b", {}, number(route.failed)) : "0"),
      h("span", { class: "number" }, duration(route.under)),
    );
  }

  return { draw: throttle(() => ask("routes").then((routes) => renderRows(routes.map(line)))) };
}
