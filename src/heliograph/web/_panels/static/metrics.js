// SPDX-License-Identifier: Apache-2.0
// The metrics panel. Each metric expands to its time series and their latest values.

import { arrange, at, h, ElementCache, say, walkable } from "./dom.js";
import { measured, plain, plural } from "./format.js";
import { Spark } from "./spark.js";

const MAX_SERIES = 60;
const OUTDATED_NOTE = " (no longer reported)";

/** Returns whether the process that reported a series has stopped. A series may name it by its PID alone. */
function hasStopped(series, workers) {
  const reporters = workers.filter(({ name }) => name === series.from || name.endsWith(`:${series.from}`));
  return reporters.length > 0 && reporters.every((worker) => worker.ended);
}

/** Returns whether a series is the last reading of a stopped process. Unlike a count, that is no longer true. */
function isOutdated(series, workers) {
  return "value" in series && series.kind !== "counter" && hasStopped(series, workers);
}

/** Returns whether a limit has been reached, so that series may be missing. */
function isTruncated(store) {
  const allSeries = [...store.of("series").values()];
  const limit = store.one("head")?.max_series_per_process ?? Infinity;
  const byProcess = Map.groupBy(allSeries, (series) => series.from);
  return allSeries.length >= store.capacities.series || byProcess.values().some((series) => series.length >= limit);
}

/** Returns the text that the panel's filter searches, with attributes as they are displayed. */
function filterText(key, series) {
  const attributes = Object.entries(series.attributes).map(([name, value]) => `${name}=${plain(value)}`);
  return [key, ...attributes].join(" ").toLowerCase();
}

function formatLatest(series) {
  if ("value" in series) return measured(series.value, series.unit);
  const words = [plural(series.count, "time")];
  for (const key of ["p50", "p95", "max"]) {
    if (series[key] !== null && series[key] !== undefined) words.push(`${key} ${measured(series[key], series.unit)}`);
  }
  return words.join("  ");
}

/** Summarizes all series of a metric. */
function summarize(allSeries) {
  if (allSeries.length === 1) return formatLatest(allSeries[0]);
  const values = allSeries.map((series) => series.value).filter((value) => typeof value === "number");
  if (allSeries[0].kind === "counter") return measured(values.reduce((sum, value) => sum + value, 0), allSeries[0].unit);
  if (values.length) {
    const min = Math.min(...values);
    const max = Math.max(...values);
    if (min === max) return measured(min, allSeries[0].unit);
    return `${measured(min, allSeries[0].unit)} to ${measured(max, allSeries[0].unit)}`;
  }
  const times = plural(allSeries.reduce((sum, series) => sum + (series.count ?? 0), 0), "time");
  const p95s = allSeries.map((series) => series.p95).filter((value) => typeof value === "number");
  return p95s.length ? `${times}  p95 up to ${measured(Math.max(...p95s), allSeries[0].unit)}` : times;
}

class Series {
  constructor(key, series) {
    this.value = h("td", { class: "number" });
    this.spark = new Spark();
    this.scope = h("i");
    const words = Object.entries(series.attributes).map(([name, value]) => [h("i", {}, `${name}=`), `${plain(value)} `]);
    this.element = h(
      "tr",
      {},
      h("td", { class: "who" }, series.from),
      h("td", { class: "words" }, words, this.scope),
      h("td", { class: "trend" }, this.spark.element),
      this.value,
    );
  }

  /** `mixed` is true if several libraries use the metric's name. */
  draw(series, mixed, workers) {
    say(this.value, formatLatest(series) + (isOutdated(series, workers) ? OUTDATED_NOTE : ""));
    say(this.scope, mixed ? `of ${series.scope}` : "");
    this.spark.draw(series.history);
  }
}

class Metric {
  constructor(name, series, catalog, load) {
    this.name = name;
    this.load = load;
    this.value = h("span", { class: "number" });
    this.count = h("span", { class: "count" });
    this.body = h("tbody");
    this.more = h("p", { class: "quiet" });
    this.catalog = catalog;
    this.link = h("button", { type: "button", onclick: () => catalog.open(name, "metric") }, "Show in catalog");
    this.cache = new ElementCache((key, data) => new Series(key, data));
    this.series = [];
    this.workers = [];
    this.element = h(
      "details",
      { class: "metric" },
      h(
        "summary",
        {},
        h("span", { class: "what" }, name),
        h("span", { class: "kind" }, `${series.kind.replaceAll("_", " ")}${series.delta ? ", delta" : ""}`),
        this.count,
        this.value,
      ),
      h(
        "div",
        { class: "about" },
        h("p", { class: "quiet" }, [series.about, series.unit && `unit ${series.unit}`].filter(Boolean).join(" · ")),
        h("table", {}, this.body),
        this.more,
        this.link,
      ),
    );
    this.element.addEventListener("toggle", () => this.drawSeriesIfOpen());
  }

  draw(series, workers) {
    this.series = series;
    this.workers = workers;
    const allSeries = series.map(([, data]) => data);
    const current = allSeries.filter((data) => !isOutdated(data, workers));
    say(this.value, current.length ? summarize(current) : summarize(allSeries) + OUTDATED_NOTE);
    say(this.count, series.length === 1 ? "" : `${series.length} series`);
    this.drawSeriesIfOpen();
  }

  async drawSeriesIfOpen() {
    if (!this.element.open) return;
    this.link.hidden = !this.catalog.has(this.name);
    const loaded = await this.load(this.name).catch(() => null);
    if (loaded === null) return;
    // The server only sends the histories of a metric's first series, and doesn't apply the panel's filter.
    const withHistory = new Map(loaded);
    const mixed = new Set(this.series.map(([, data]) => data.scope)).size > 1;
    arrange(
      this.body,
      this.series.slice(0, MAX_SERIES).map(([key, data]) => {
        const row = this.cache.get(key, data);
        row.draw(withHistory.get(key) ?? { ...data, history: [] }, mixed, this.workers);
        return row.element;
      }),
    );
    this.cache.sweep();
    const more = this.series.length - MAX_SERIES;
    say(this.more, more > 0 ? `and ${more} more series` : "");
  }
}

/** Shows the `series` topic. `load(name)` resolves to a metric's series with their histories. */
export function metricsPanel(store, { catalog, load }) {
  const list = at("metric-list");
  const name = at("metric-name");
  const cache = new ElementCache((key, series) => new Metric(key, series, catalog, load));

  function draw() {
    const query = name.value.trim().toLowerCase();
    const byName = new Map();
    for (const [key, series] of store.of("series")) {
      if (query && !filterText(key, series).includes(query)) continue;
      if (!byName.has(series.name)) byName.set(series.name, []);
      byName.get(series.name).push([key, series]);
    }
    const names = [...byName.keys()].sort();
    arrange(
      list,
      names.map((metricName) => {
        const series = byName.get(metricName).sort(([a], [b]) => (a < b ? -1 : 1));
        const metric = cache.get(metricName, series[0][1]);
        metric.draw(series, store.one("head").workers);
        return metric.element;
      }),
    );
    cache.sweep();
    const seriesCount = [...byName.values()].flat().length;
    const warning = isTruncated(store) ? "; series limit reached, totals may be too low" : "";
    say(at("metrics-status"), `${plural(names.length, "metric")}, ${seriesCount} series${warning}`);
  }

  name.addEventListener("input", draw);
  walkable(list, "summary");
  return { draw };
}
