// SPDX-License-Identifier: Apache-2.0
// Overview panels for the last hour: requests per minute, grouped errors, changes since a deploy,
// and route statistics.

import { arrange, at, h, prose, routeName, s, say, walkable } from "./dom.js";
import { activeFilters } from "./filters.js";
import { clock, describeFailure, duration, minuteTime, number, plural, withoutModule } from "./format.js";
import { throttle } from "./poll.js";

const MS_PER_MINUTE = 60_000;

// The chart's coordinates. Each minute is one unit wide.
const CHART_MINUTES = 60;
const CHART_HEIGHT = 60;
const BAR_WIDTH = 0.8;
const BAR_MARGIN = 0.1;
// This keeps one failure among thousands of requests visible.
const MIN_FAILED_HEIGHT = 2;

// Up to this many requests, the routes' statistics are cheap enough to load whenever the headline changes.
const MAX_REQUESTS_UNTHROTTLED = 10_000;

const SETUP_HINT =
  'call `otel.configure("none", auto_instrument=True)` before you create the application.';
// The first checklist item on an empty page, by the source of its spans.
const SOURCE_MESSAGES = {
  libraries: "✓ heliograph records the spans of libraries that have an instrumentation.",
  application: "✓ heliograph receives spans from the application's own tracer provider.",
  heliograph: `! Only heliograph's own spans are recorded. To see the requests of a framework, ${SETUP_HINT}`,
  nothing: `! No spans are recorded. To see requests, ${SETUP_HINT}`,
};

// The chip's label and CSS class for each kind of change.
const CHANGE_CHIPS = {
  new: { label: "new", style: "bad" },
  gone: { label: "gone", style: "quiet" },
  slower: { label: "slower", style: "warn" },
  failing: { label: "fails more", style: "bad" },
};

// Helpers for all three panels

/** Returns whether the page's URL selects a request filter. */
function isFiltered() {
  return activeFilters().length > 0;
}

/**
 * Sets up a list of buttons as a single tab stop, and returns a function that renders its rows.
 *
 * A click calls `onSelect` with the button's value and its data attributes. Unchanged rows and the
 * focus position are preserved, because a redraw would otherwise swallow clicks and keystrokes.
 */
function createButtonList(id, onSelect) {
  const list = at(id);
  list.addEventListener("click", ({ target }) => {
    const button = target.closest("button");
    if (button) onSelect(button.value, button.dataset);
  });
  walkable(list, "button");

  return function renderRows(newRows) {
    const previousRows = [...list.children];
    const focusedIndex = previousRows.indexOf(document.activeElement);
    const rows = newRows.map((row, index) => {
      const previousRow = previousRows[index];
      return row.isEqualNode(previousRow) ? previousRow : row;
    });
    arrange(list, rows);
    list.children[focusedIndex]?.focus({ preventScroll: true });
  };
}

// The last hour

/** Renders a bar that stands on the chart's baseline. */
function renderBar(column, height, className) {
  return s("rect", {
    class: className,
    x: column + BAR_MARGIN,
    width: BAR_WIDTH,
    y: CHART_HEIGHT - height,
    height,
  });
}

/** Renders requests per minute. Each item of `minutes` is `[minute, requests, failures]`. */
function renderChart(minutes, now) {
  const currentMinute = Math.floor(now / MS_PER_MINUTE);
  const maxRequests = Math.max(1, ...minutes.map(([, requests]) => requests));
  const heightOf = (count) => (count / maxRequests) * CHART_HEIGHT;

  const bars = [];
  for (const [minute, requests, failures] of minutes) {
    const minutesAgo = currentMinute - minute;
    const column = CHART_MINUTES - 1 - minutesAgo;
    bars.push(renderBar(column, heightOf(requests), "all"));
    if (failures) {
      const height = Math.max(MIN_FAILED_HEIGHT, heightOf(failures));
      bars.push(renderBar(column, height, "bad"));
    }
  }

  const attributes = {
    viewBox: `0 0 ${CHART_MINUTES} ${CHART_HEIGHT}`,
    preserveAspectRatio: "none",
    role: "img",
    "aria-label": "Requests per minute",
  };
  return s("svg", attributes, bars);
}

/** Returns the setup steps to show on an empty page. */
function checklistItems(spanSource) {
  if (spanSource === "received") {
    return ["→ Send data to the address that `heliograph collect` printed."];
  }
  return [
    SOURCE_MESSAGES[spanSource],
    "✓ This page's own requests are excluded.",
    `→ Send a request to the service, such as \`curl ${location.origin}/\``,
  ];
}

/** Shows the setup steps until something is recorded. */
function drawChecklist(spanSource, hasData) {
  const checklist = at("checklist");
  checklist.hidden = isFiltered() || hasData;
  // The items are only rendered once, so that redraws don't clear the user's text selection.
  if (checklist.children.length === 0) {
    const items = checklistItems(spanSource).map((item) => h("li", {}, prose(item)));
    checklist.append(...items);
  }
}

/** Returns the totals of `minutes`. */
function countRequests(minutes) {
  let requestCount = 0;
  let failureCount = 0;
  for (const [, requests, failures] of minutes) {
    requestCount += requests;
    failureCount += failures;
  }
  return { requestCount, failureCount };
}

/** Returns the headline, such as "4 of 30 requests failed". */
function summarizeRequests(minutes, groups, hasTraces) {
  const { requestCount, failureCount } = countRequests(minutes);
  const total = plural(number(requestCount), "request");
  const hasErrors = failureCount > 0 || groups.some((group) => group.failed || group.handled);
  if (hasErrors) return `${number(failureCount)} of ${total} failed`;
  if (requestCount > 0) return `No failures in ${total}`;
  if (hasTraces) return "No recent requests";
  return isFiltered() ? "No requests match these filters" : "Waiting for a request";
}

/** Describes what the overview's numbers cover. */
function describeCoverage({ counted_since: countedSince, grouped_limit: groupedLimit }) {
  const period = countedSince ? `requests counted since ${minuteTime(countedSince)}` : "recorded in the last hour";
  const coverage = `${period}, except unsampled requests and this page's own`;
  return groupedLimit ? `${coverage}; the latest ${groupedLimit} are grouped` : coverage;
}

/** Describes what happened to a group of failed or slow requests. */
function describeGroup(group) {
  const note = group.messages > 1 ? ` (latest of ${group.messages} messages)` : "";
  const error = describeFailure(withoutModule(group.failure).replace(/(?=: )|$/, note), group.possible_cause);
  if (group.failed) return h("b", {}, error || "failed");
  if (group.logged) return `logged ${error}`;
  if (group.handled) return `succeeded despite ${error || "an error"}`;
  return `slow, up to ${duration(group.took)}`;
}

/** Describes where a group occurred: its routes and, for an error, its line of code. */
function describeGroupOrigin(group) {
  const origins = [];
  const otherRoutes = group.name ? group.routes - 1 : group.routes;
  if (group.name) origins.push(group.name);
  else if (group.trace) origins.push("in a trace that isn't stored");
  if (group.untraced) origins.push("outside a request");
  if (otherRoutes > 0) origins.push(plural(otherRoutes, group.name ? "more route" : "route"));
  const routes = origins.join(" and ");
  const isError = group.failed || group.handled;
  return isError && group.place ? `${group.place} · ${routes}` : routes;
}

function renderGroupRow(group) {
  const [exceptionType] = group.failure.split(":");
  const latestTime = clock(group.at).slice(0, "hh:mm:ss".length);
  return h(
    "button",
    { type: "button", value: group.name && group.trace, "data-exception": exceptionType },
    h("span", { class: "count" }, `${number(group.count)}×`),
    h("span", { class: "what" }, describeGroup(group)),
    h("span", { class: "at" }, latestTime),
    h("span", { class: "more" }, describeGroupOrigin(group)),
  );
}

/**
 * Shows the headline, the requests per minute, and the groups of failed or slow requests.
 *
 * - `showTrace(id)` shows a trace.
 * - `searchLogs(text)` searches the logs, for an exception that has no trace.
 * - `isStale()` returns whether polling fails.
 * - `hasOtherInstances()` returns whether the data only covers a part of the service.
 */
export function overviewPanel(store, { showTrace, searchLogs, isStale, hasOtherInstances }) {
  const renderRows = createButtonList("trouble-list", (traceId, { exception }) => {
    if (traceId) showTrace(traceId);
    else searchLogs(`exception.type=${exception}`);
  });

  /** Returns whether any trace is listed, which may be older than the overview's hour. */
  function hasTraces() {
    return store.of("trace").size + store.of("failed").size > 0;
  }

  function headline(minutes, groups) {
    if (isStale()) return "Current status unknown";
    const summary = summarizeRequests(minutes, groups, hasTraces());
    return hasOtherInstances() ? `${summary} on this instance` : summary;
  }

  function emptyListMessage(minutes) {
    if (isStale()) return "The page isn't receiving updates.";
    return minutes.length > 0 ? "No failed or slow requests." : "No requests in the last hour.";
  }

  function draw() {
    const overview = store.one("overview");
    const { minutes, troubles: groups, omitted_groups: omittedGroups } = overview;
    const { now, observed: spanSource } = store.one("head");

    drawChecklist(spanSource, minutes.length > 0 || groups.length > 0 || hasTraces());
    say(at("overview-title"), headline(minutes, groups));
    say(at("overview-period"), isStale() ? `the hour until ${minuteTime(now)}` : describeCoverage(overview));
    at("minutes").replaceChildren(
      renderChart(minutes, now),
      h("p", {}, isStale() ? minuteTime(now - CHART_MINUTES * MS_PER_MINUTE) : "an hour ago"),
      h("p", {}, isStale() ? minuteTime(now) : "now"),
    );
    const rows = groups.map(renderGroupRow);
    if (omittedGroups) rows.push(h("p", { class: "empty" }, `${plural(omittedGroups, "more group")} not shown`));
    renderRows(rows.length > 0 ? rows : [h("p", { class: "empty" }, emptyListMessage(minutes))]);
  }

  return { draw };
}

// Changes since a deploy

function formatLatency(nanoseconds) {
  return duration(Math.round(nanoseconds));
}

function formatPercent(ratio) {
  return `${number(100 * ratio, 2)} %`;
}

/** Returns what has changed, as `subject`, and by how much, as `amount`. */
function describeChange({ kind, text, possible_cause: isPossibleCause, before, now }) {
  switch (kind) {
    case "new":
      return {
        subject: h("b", {}, describeFailure(text, isPossibleCause)),
        amount: `${number(now)}×`,
      };
    case "gone":
      return {
        subject: describeFailure(text, isPossibleCause),
        amount: `${number(before)}× before`,
      };
    case "slower":
      return {
        subject: "p95 latency",
        amount: `${formatLatency(before)} → ${formatLatency(now)}`,
      };
    case "failing":
      return {
        subject: "error rate",
        amount: `${formatPercent(before)} → ${formatPercent(now)}`,
      };
  }
}

function renderChangeRow(change) {
  const chip = CHANGE_CHIPS[change.kind];
  const { subject, amount } = describeChange(change);
  return h(
    "button",
    { type: "button", value: change.trace },
    h("span", { class: `chip ${chip.style}` }, chip.label),
    routeName(change.name),
    h("span", { class: "number" }, amount),
    h("span", { class: "more" }, subject),
  );
}

/** Returns when the compared period started, as the words that follow "since". */
function describePeriodStart(comparison) {
  if (comparison.at === null) return "yesterday at this time";
  const event = comparison.version ? `${comparison.version} was deployed` : "the restart";
  return `${event} at ${minuteTime(comparison.at)}`;
}

/** Returns the heading and the rows for the changes of one service. */
function renderComparison(comparison, showsServiceName) {
  const since = showsServiceName ? `${comparison.service}, since` : "Since";
  // These statistics are only aggregated per deploy, so filters don't apply.
  const filterNote = isFiltered() ? " (unfiltered)" : "";
  const rows = [h("h3", {}, `${since} ${describePeriodStart(comparison)}`, filterNote)];

  const hasRegressions = comparison.changes.some((change) => change.kind !== "gone");
  const allClear = "No new failures, and no slower routes among those with enough requests to compare.";
  if (!hasRegressions) rows.push(h("p", { class: "quiet" }, allClear));
  rows.push(...comparison.changes.map(renderChangeRow));
  return rows;
}

/**
 * Shows changes since the last deploy, or since yesterday.
 *
 * `ask(path)` fetches JSON, and `showTrace(id)` shows a trace.
 */
export function changesPanel(ask, { showTrace }) {
  const renderRows = createButtonList("change-list", showTrace);

  async function refresh() {
    const comparisons = await ask("changes"); // at most one per service
    const showsServiceName = comparisons.length > 1;
    at("changes").hidden = comparisons.length === 0;
    renderRows(comparisons.flatMap((comparison) => renderComparison(comparison, showsServiceName)));
  }

  return { draw: throttle(refresh) };
}

// Routes

function renderRouteRow({ name, count, failed, under: p95Latency, slowest: slowestTraceId }) {
  return h(
    "button",
    { type: "button", title: "Show the slowest request", value: slowestTraceId },
    routeName(name),
    h("span", { class: "number" }, number(count)),
    h("span", { class: "number" }, failed ? h("b", {}, number(failed)) : "0"),
    h("span", { class: "number" }, duration(p95Latency)),
  );
}

/**
 * Shows statistics per route.
 *
 * `ask(path)` fetches JSON, and `showTrace(id)` shows a trace.
 */
export function routesPanel(store, ask, { showTrace }) {
  const renderRows = createButtonList("route-list", showTrace);
  let latestRefresh = 0;
  let drawnCounts = "";

  const refresh = throttle(async () => {
    const thisRefresh = ++latestRefresh;
    const routes = await ask("routes");
    if (thisRefresh === latestRefresh) renderRows(routes.map(renderRouteRow));
  });

  function draw(force = false) {
    const { requestCount, failureCount } = countRequests(store.one("overview")?.minutes ?? []);
    const counts = `${requestCount} ${failureCount}`;
    refresh(force || (counts !== drawnCounts && requestCount <= MAX_REQUESTS_UNTHROTTLED));
    drawnCounts = counts;
  }

  return { draw };
}
