// SPDX-License-Identifier: Apache-2.0
// Filters requests by service, process or bound field. The filters live in the query string, so links preserve them.

import { arrange, at, h, ElementCache } from "./dom.js";
import { throttle } from "./poll.js";

const PREFIX = "only.";

/** Returns the filters that the page's URL selects, such as "tenant=acme". */
export function activeFilters() {
  const filters = [...new URLSearchParams(location.search)].filter(([key]) => key.startsWith(PREFIX));
  return filters.map(([key, value]) => `${key.slice(PREFIX.length)}=${value}`);
}

/** `ask(path)` fetches JSON. `onChange()` is called when a filter changes. */
export function filtersPanel(ask, onChange) {
  const currentParams = () => new URLSearchParams(location.search);
  let appliedQuery = location.search;

  function choose(name, value) {
    const params = currentParams();
    if (value) params.set(PREFIX + name, value);
    else params.delete(PREFIX + name);
    history.replaceState(null, "", `?${params}${location.hash}`);
    appliedQuery = location.search;
    onChange();
  }

  // Back and Forward may lead to a URL with other filters, without reloading the page.
  addEventListener("popstate", () => {
    if (location.search === appliedQuery) return;
    appliedQuery = location.search;
    at("filters").querySelectorAll("select").forEach((select) => select.blur()); // `show` doesn't update a focused dropdown
    draw(true);
    onChange();
  });

  const selects = new ElementCache((name) => {
    const select = h("select", { title: "The numbers count all stored traces, including older failures", onchange: () => choose(name, select.value) });
    return h("label", {}, `${name} `, select);
  });

  function show(choices) {
    const params = currentParams();
    const names = choices.map((choice) => choice.name);
    // Keep showing a filter that is in the URL, even if its requests have expired.
    for (const key of params.keys()) {
      const name = key.slice(PREFIX.length);
      if (key.startsWith(PREFIX) && !names.includes(name)) choices.push({ name, values: [] });
    }
    const labels = choices.map(({ name, values }) => {
      const label = selects.get(name);
      const select = label.querySelector("select");
      if (select === document.activeElement) return label; // don't modify an open dropdown
      const selected = params.get(PREFIX + name) ?? "";
      const countByValue = new Map(values);
      if (selected && !countByValue.has(selected)) countByValue.set(selected, 0);
      const options = [...countByValue].map(([value, count]) => h("option", { value }, `${value} (${count})`));
      select.replaceChildren(h("option", { value: "" }, "all"), ...options);
      select.value = selected;
      return label;
    });
    arrange(at("filters"), labels);
    at("filters").hidden = !labels.length;
  }

  const draw = throttle(() => ask("choices").then(show));
  return { draw };
}
