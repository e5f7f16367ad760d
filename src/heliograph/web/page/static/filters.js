// SPDX-License-Identifier: Apache-2.0
// Filters requests by service, process or bound field. The filters live in the query string, so links preserve them.

import { arrange, at, h, ElementCache } from "./dom.js";
import { throttle } from "./poll.js";

const PREFIX = "only.";

/** `ask(path)` fetches JSON. `changed()` is called when a filter changes. */
export function filtersPanel(ask, changed) {
  const chosen = () => new URLSearchParams(location.search);

  function choose(name, value) {
    const params = chosen();
    if (value) params.set(PREFIX + name, value);
    else params.delete(PREFIX + name);
    history.replaceState(null, "", `?${params}${location.hash}`);
    changed();
  }

  const selects = new ElementCache((name) => {
    const select = h("select", { onchange: () => choose(name, select.value) });
    return h("label", {}, `${name} `, select);
  });

  function show(choices) {
    const params = chosen();
    const names = choices.map((each) => each.name);
    // Keep showing a filter that is in the URL, even if its requests have expired.
    for (const key of params.keys()) {
      if (key.startsWith(PREFIX) && !names.includes(key.slice(PREFIX.length))) choices.push({ name: key.slice(PREFIX.length), values: [] });
    }
    const labels = choices.map(({ name, values }) => {
      const label = selects.get(name);
      const select = label.querySelector("select");
      if (select === document.activeElement) return label; // don't modify an open dropdown
      const value = params.get(PREFIX + name) ?? "";
      const all = new Map([...values, ...(value && !values.some(([known]) => known === value) ? [[value, 0]] : [])]);
      select.replaceChildren(h("option", { value: "" }, "all"), ...[...all].map(([each, count]) => h("option", { value: each }, `${each} (${count})`)));
      select.value = value;
      return label;
    });
    arrange(at("filters"), labels);
    at("filters").hidden = !labels.length;
  }

  return { draw: throttle(() => ask("choices").then(show)) };
}
