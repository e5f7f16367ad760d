// SPDX-License-Identifier: Apache-2.0
// The catalog browser: a searchable list of the entries of all installed catalogs.

import { address, arrange, at, h, prose, say, walkable } from "./dom.js";
import { number, plain, plural } from "./format.js";

const MAX_LISTED_ENTRIES = 400;

function searchableText(entry) {
  const fields = [...(entry.measurements ?? []), ...(entry.metadata ?? []), ...(entry.tags ?? [])];
  const fieldWords = fields.flatMap((field) => [field.key, field.attribute, field.unit, field.brief]);
  const alertNames = (entry.alerts ?? []).map((alert) => alert.name);
  return [entry.name, entry.brief, entry.note, entry.unit, entry.instrument, ...fieldWords, ...alertNames].join(" ").toLowerCase();
}

function fieldRow(field) {
  const description = [
    prose(field.brief),
    field.note ? h("i", {}, " ", prose(field.note)) : null,
    field.values.length ? h("i", {}, ` One of ${field.values.map(plain).join(", ")}.`) : null,
    field.examples.length ? h("i", {}, ` Examples: ${field.examples.map(plain).join(", ")}.`) : null,
  ];
  const attribute = [
    field.attribute && field.attribute !== "none" ? h("code", {}, field.attribute) : null,
    field.cardinality === "high" ? h("i", {}, " high cardinality") : null,
    field.sensitivity === "sensitive" ? h("i", {}, " sensitive") : null,
  ];
  const key = [h("code", {}, field.key), field.required === false ? h("i", {}, " optional") : null];
  return h("tr", {}, [key, field.type, field.unit, description, attribute].map((cell) => h("td", {}, cell)));
}

function fieldTable(title, fields) {
  if (!fields.length) return null;
  const headings = ["key", "type", "unit", "description", "attribute"].map((heading) => h("th", {}, heading));
  return [h("h4", {}, title), h("table", {}, h("thead", {}, h("tr", {}, headings)), h("tbody", {}, fields.map(fieldRow)))];
}

function alertSummary({ name, condition, keep = {}, drop, summary, note }) {
  const job = Object.entries(keep).map(([key, value]) => `if ${key} is ${JSON.stringify(value)}`);
  const exclusions = Object.entries(drop).map(([tag, values]) => `unless ${tag} is ${values.map((value) => JSON.stringify(value)).join(" or ")}`);
  return [
    h("h4", {}, "Alert"),
    h("p", {}, h("code", {}, name), ": ", prose(summary)),
    h("p", {}, `Condition: ${[condition, ...job, ...exclusions].join(", ")}.`),
    note ? h("p", {}, prose(note)) : null,
  ];
}

function deprecationNotice({ renamed_to: newName, note }) {
  return h("p", { class: "message" }, `Deprecated. ${newName ? `Now ${newName}. ` : ""}${note ?? ""}`);
}

// Each of these returns the one-line `facts` and the `sections` of an entry of its type.
// `links(title, type, predicate)` renders links to the matching entries.
const DESCRIBE_BY_TYPE = {
  event: (event, links) => ({
    facts: [event.log ? `log event of severity ${event.severity}` : "no log event"],
    sections: [
      fieldTable("Measurements", event.measurements),
      fieldTable("Metadata", event.metadata),
      links("Part of the span", "span", (span) => span.name === event.span),
      links("Derived metrics", "metric", (metric) => metric.events.includes(event.name)),
    ],
  }),
  span: (span, links) => ({
    facts: [`${span.kind} span`],
    sections: [
      ...(span.alerts ?? []).map(alertSummary),
      links("Events", "event", (event) => span.events.includes(event.name)),
      links("Derived metrics", "metric", (metric) => metric.events.some((name) => span.events.includes(name))),
    ],
  }),
  metric: (metric, links) => ({
    facts: [
      `${metric.instrument.replaceAll("_", " ")} in ${metric.unit}`,
      metric.measurement ? `of ${metric.measurement}` : "of the events themselves",
      metric.buckets.length ? `buckets up to ${metric.buckets.map((bound) => number(bound)).join(", ")}` : null,
    ],
    sections: [
      ...metric.alerts.map(alertSummary),
      fieldTable("Tags", metric.tags),
      metric.error_type ? h("p", {}, "Also tagged with ", h("code", {}, "error.type"), ".") : null,
      links("Source events", "event", (event) => metric.events.includes(event.name)),
    ],
  }),
};

export function catalogPanel() {
  const list = at("entry-list");
  const detailView = at("entry");
  const catalogFilter = at("catalog-of");
  const typeFilter = at("catalog-kind");
  const textFilter = at("catalog-search");
  let catalogs = [];
  let entries = [];

  function links(title, type, predicate) {
    const targets = entries.filter((entry) => entry.type === type && predicate(entry));
    if (!targets.length) return null;
    const button = (entry) => h("button", { type: "button", onclick: () => reveal(entry) }, entry.name, h("i", {}, ` ${type}`));
    return [h("h4", {}, title), h("p", { class: "links" }, targets.map(button))];
  }

  function renderDetails(entry) {
    const version = catalogs.find((catalog) => catalog.name === entry.catalog)?.version ?? "";
    const { facts, sections } = DESCRIBE_BY_TYPE[entry.type](entry, links);
    const allFacts = [`${entry.type} of ${entry.catalog} ${version}`, entry.stability, ...facts];
    const elements = [
      h("h3", {}, entry.name),
      h("p", {}, prose(entry.brief), "."),
      entry.note ? h("p", {}, prose(entry.note)) : null,
      entry.deprecated ? deprecationNotice(entry.deprecated) : null,
      h("p", { class: "quiet" }, allFacts.filter(Boolean).join(" · ")),
      ...sections.flat(),
    ];
    return elements.filter((element) => element !== null);
  }

  function select(entry) {
    detailView.replaceChildren(...renderDetails(entry));
    detailView.scrollTop = 0;
    for (const { element } of entries) element.removeAttribute("aria-current");
    entry.element.setAttribute("aria-current", "true");
  }

  /** Selects an entry and scrolls to it. If the filters hide it, they are cleared. */
  function reveal(entry) {
    select(entry);
    if (!entry.element.isConnected) {
      for (const input of [catalogFilter, typeFilter, textFilter]) input.value = "";
      applyFilters();
    }
    entry.element.scrollIntoView({ block: "nearest" });
  }

  function applyFilters() {
    const words = textFilter.value.toLowerCase().split(/\s+/).filter(Boolean);
    const matching = entries.filter(
      (entry) =>
        (!catalogFilter.value || entry.catalog === catalogFilter.value) &&
        (!typeFilter.value || entry.type === typeFilter.value) &&
        words.every((word) => entry.text.includes(word)),
    );
    arrange(list, matching.slice(0, MAX_LISTED_ENTRIES).map((entry) => entry.element));
    list.scrollTop = 0;
    const omitted = matching.length > MAX_LISTED_ENTRIES ? `, ${matching.length - MAX_LISTED_ENTRIES} not shown` : "";
    say(at("catalog-status"), `${matching.length} of ${plural(entries.length, "entry", "entries")}${omitted}`);
  }

  function createEntry(declaration) {
    const entry = { ...declaration, text: searchableText(declaration) };
    entry.element = h(
      "button",
      { type: "button", onclick: () => select(entry) },
      h("span", { class: `tag ${entry.type}` }, entry.type),
      h("span", { class: `what${entry.deprecated ? " old" : ""}` }, entry.name),
      h("span", { class: "brief" }, entry.brief),
    );
    return entry;
  }

  async function load() {
    const response = await fetch(address("catalogs.json"));
    if (!response.ok) throw new Error(`${response.status}`);
    const declared = await response.json();
    catalogs = declared.catalogs;
    entries = declared.entries.map(createEntry);
    catalogFilter.append(...catalogs.map(({ name, version }) => h("option", { value: name }, `${name} ${version}`)));
    applyFilters();
    detailView.replaceChildren(
      h("p", { class: "empty" }, "Select an entry to see its fields."),
      ...catalogs.map(({ name, version, brief }) => h("p", {}, h("b", {}, `${name} ${version} `), brief)),
      ...declared.faults.map((error) => h("p", { class: "message" }, error)),
    );
  }

  load().catch((error) => {
    detailView.replaceChildren(h("p", { class: "message" }, `The catalogs could not be loaded: ${error.message}`));
  });
  catalogFilter.addEventListener("change", applyFilters);
  typeFilter.addEventListener("change", applyFilters);
  textFilter.addEventListener("input", applyFilters);
  walkable(list, "button");

  return {
    /** Returns whether an entry has this name. Libraries also report names that are in no catalog. */
    has: (name) => entries.some((entry) => entry.name === name),
    /** Shows the entry with this name, even if the filters hide it. `type` decides between an event and a metric of one name. */
    open(name, type) {
      const named = entries.filter((candidate) => candidate.name === name);
      const entry = named.find((candidate) => candidate.type === type) ?? named[0];
      if (entry === undefined) return;
      reveal(entry);
      at("catalog").scrollIntoView({ block: "start" });
      entry.element.focus({ preventScroll: true });
    },
  };
}
