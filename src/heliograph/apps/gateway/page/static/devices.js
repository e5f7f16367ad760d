// SPDX-License-Identifier: Apache-2.0
// The device list: cards for a few devices, tiles for dozens, collapsible groups for hundreds. The order is stable.

import { curve } from "./curve.js";
import { h, s, walkable } from "./dom.js";
import { plural, unit } from "./format.js";
import { address, isImplausible, isLow, isQuiet, lack } from "./plant.js";
import { ago, clock, digits, label, median, shown } from "./words.js";

const STATES = {
  ok: "online",
  alarm: "alarm",
  implausible: "implausible",
  failing: "no response",
  silent: "asleep",
  starting: "first reading",
  elsewhere: "unknown",
};
/** The maximum number of devices that are shown as cards, and as tiles. */
export const MAX_CARDS = 8;
export const MAX_TILES = 60;
const VALUES_PER_TILE = 4;

/** A badge for the gateway that polls a device, shown only in a fleet. */
function reader(plant, device) {
  if (plant.gateways.length < 2 || !device.by) return null;
  return h("span", { class: `by ${colour(plant, device.by)}`, title: `polled by ${device.by}` }, plant.short(device.by));
}

export const colour = (plant, gateway) => `m${plant.gateways.findIndex((each) => each.name === gateway) % 8}`;

/** The formatted age of a device's values, or "" if it has none. */
export const age = (plant, device) => (typeof device.age === "number" ? ago(plant.time - plant.now + 1000 * device.age) : "");

function condition(plant, device) {
  switch (plant.kind(device)) {
    case "failing":
      return h("span", { class: "chip bad" }, `${lack(device)} for ${ago(plant.time - device.since)}`);
    case "silent":
      return h("span", { class: "chip plain" }, `asleep since ${clock(device.since, plant.now)}`);
    case "alarm":
    case "implausible":
      return h("span", { class: "chip warn" }, plant.kind(device));
    case "starting":
    case "elsewhere":
      return h("span", { class: "quiet" }, STATES[device.state]);
    default:
      return h("span", { class: "quiet num", title: "time since the last response" }, age(plant, device));
  }
}

/** The last value that was read. */
const last = (value) => value.value ?? value.curve.findLast((each) => each !== null) ?? null;

/** The current value, or the last known value in gray. */
export function present(value, device) {
  const old = isQuiet(device) || value.missing;
  const text = !old ? h("b", {}, shown(value)) : last(value) === null ? "–" : `was ${shown(value, last(value))}`;
  const marks = old ? { class: "now old" } : value.implausible ? { class: "now implausible", title: "implausible value" } : { class: "now" };
  return h("span", marks, text, " ", h("i", {}, unit(value.unit)));
}

/** Lets a long name wrap after its underscores. Truncating it would hide the end, where similar names differ. */
export const wrappable = (text) => text.split(/(?<=_)/).flatMap((word, index) => (index ? [h("wbr"), word] : word));

const nameOf = (value) => h("span", { class: "name", title: value.name }, wrappable(label(value)));

function head(plant, device) {
  return h("span", { class: "head" }, h("b", {}, device.name), reader(plant, device), condition(plant, device));
}

function tile(plant, device) {
  return h(
    "a",
    { class: `tile ${plant.kind(device)}`, href: address(device.name), "data-key": device.name },
    head(plant, device),
    device.values.slice(0, VALUES_PER_TILE).map((value) =>
      h("span", { class: `value${value.alarm ? " alarm" : ""}` }, nameOf(value), curve(value), present(value, device)),
    ),
  );
}

/** The time axis that all charts share, with `ticks` evenly spaced labels. */
export function hours(plant, ticks) {
  const span = plant.now - plant.begin;
  const times = Array.from({ length: ticks }, (_, index) => plant.begin + (span * index) / (ticks - 1));
  const text = (time, index) => (span >= ticks * 60_000 ? clock(time, plant.now) : index === ticks - 1 ? "now" : `${Math.round((plant.now - time) / 1000)} s ago`);
  return h("span", { class: "hours" }, times.map((time, index) => h("span", {}, text(time, index))));
}

function card(plant, device) {
  const [main, ...others] = device.values;
  return h(
    "a",
    { class: `panel card ${plant.kind(device)}`, href: address(device.name), "data-key": device.name },
    head(plant, device),
    main && [
      h("span", { class: "main" }, present(main, device)),
      nameOf(main),
      curve(main, { area: true }),
      main.curve.some((each) => each !== null) && hours(plant, 2),
    ],
    others.map((value) =>
      h("span", { class: `value${value.alarm ? " alarm" : ""}` }, nameOf(value), present(value, device)),
    ),
  );
}

/** Draws a bar for each device of the most common type, which makes outliers easy to spot. */
function bars(alike, usual) {
  const most = Math.max(...alike.filter((each) => each.state === "ok").map((each) => each.values[0].value), 0) || 1;
  return s(
    "svg",
    { class: "each", viewBox: `0 0 ${alike.length} 10`, preserveAspectRatio: "none", "aria-hidden": "true" },
    alike.map((device, index) => {
      const quiet = device.state !== "ok";
      const height = quiet ? 2 : Math.max(0.6, (10 * device.values[0].value) / most);
      const kind = quiet ? device.state : isLow(device.values[0].value, usual) && "low";
      return s("rect", { class: kind, x: index + 0.12, width: 0.76, y: (10 - height).toFixed(1), height: height.toFixed(1) });
    }),
  );
}

function groupSummary(plant, all) {
  const failing = all.filter((each) => each.state === "failing").length;
  const alarms = all.filter((each) => plant.kind(each) === "alarm").length;
  const asleep = all.filter((each) => each.state === "silent").length;
  const good = all.filter((each) => each.state === "ok").length;
  if (failing) return h("b", { class: "bad" }, `${failing} of ${all.length} without values`);
  if (alarms) return h("b", { class: "warn" }, plural(alarms, "device"), " with an alarm");
  if (all.some(isImplausible)) return h("b", { class: "warn" }, `${all.filter(isImplausible).length} of ${all.length} implausible`);
  return h("span", { class: "quiet" }, asleep ? `${asleep} of ${all.length} asleep` : `${good < all.length ? `${good} of ` : ""}${all.length} responding`);
}

function line(plant, device) {
  const [value] = device.values;
  return h(
    "a",
    { href: address(device.name), "data-key": device.name },
    h("span", { class: "one" }, device.name),
    value ? curve(value) : h("span"),
    device.state === "failing" ? h("b", { class: "bad" }, lack(device)) : value ? present(value, device) : h("span"),
    h("span", { class: "quiet num" }, age(plant, device)),
  );
}

function group(plant, name, all, { opened, redraw }) {
  const numbers = all.filter((each) => typeof each.values[0]?.value === "number");
  const kinds = [...Map.groupBy(numbers, (each) => `${each.schema} ${each.values[0].name}`).values()];
  const alike = kinds.reduce((most, each) => (each.length > most.length ? each : most), []);
  const found = alike.filter((each) => each.state === "ok").map((each) => each.values[0]);
  const values = found.map((each) => each.value);
  const range = found.length ? `${label(found[0])} ${digits(Math.min(...values))} to ${digits(Math.max(...values))} ${unit(found[0].unit)}` : "no values";
  const open = opened.has(name);
  // The `toggle` event fires too late: a render in between would close the group again.
  function toggle(event) {
    event.preventDefault();
    if (!opened.delete(name)) opened.add(name);
    redraw();
  }
  return h(
    "details",
    { "data-key": name || "–", open },
    h("summary", { onclick: toggle }, h("b", { class: "one" }, name || "others"), groupSummary(plant, all), bars(alike, median(values)), h("span", { class: "range quiet" }, range)),
    h("div", { class: "inner" }, open && all.map((each) => line(plant, each))),
  );
}

function matching(plant, text) {
  const wanted = text.trim().toLowerCase();
  if (!wanted) return plant.devices;
  return plant.devices.filter((each) =>
    [each.name, each.group, each.line, each.schema, STATES[plant.kind(each)]].some((part) => part?.toLowerCase().includes(wanted)),
  );
}

function list(plant, view) {
  const { text } = view;
  const found = matching(plant, text);
  if (!found.length) {
    return h("p", { class: "nothing" }, h("b", {}, `No device matches “${text.trim()}”.`), "The filter searches names, groups, addresses, schemas and states.");
  }
  const groups = [...Map.groupBy(found, (each) => each.group)];
  if (found.length > MAX_TILES) return h("div", { class: "many" }, groups.map(([name, all]) => group(plant, name, all, view)));
  return groups.map(([name, all]) =>
    h(
      "div",
      { class: "group", "data-key": `group ${name}` },
      groups.length > 1 && h("h3", {}, name || "others"),
      h("div", { class: "tiles" }, all.map((each) => tile(plant, each))),
    ),
  );
}

/** Renders all devices. `view` has the filter `text`, the `opened` groups and `redraw()`. `filter` is the search input. */
export function devicesPanel(plant, view, filter) {
  const { devices } = plant;
  if (devices.length <= MAX_CARDS) {
    const columns = devices.length < 4 ? devices.length : devices.length === 4 || devices.length > 6 ? 4 : 3;
    const all = h("section", { class: `cards in${columns}`, id: "devices", "aria-label": "Devices" }, devices.map((each) => card(plant, each)));
    walkable(all, "a");
    return all;
  }
  const all = h("div", { id: "list" }, list(plant, view));
  walkable(all, "a, summary");
  return h("section", { class: "panel", id: "devices" }, h("div", { class: "title" }, h("h2", {}, "Devices"), filter), all);
}

/** Draws a status square for each device, in list order. Keyboards and screen readers use the list instead. */
export function map(plant) {
  const small = plant.devices.length > MAX_TILES;
  return h(
    "div",
    { class: `map${small ? " small" : ""}`, "aria-hidden": "true" },
    [...plant.groups].map(([name, all]) =>
      h(
        "div",
        {},
        h("h3", {}, name),
        h("div", {}, all.map((each) => h("a", { class: plant.kind(each), href: address(each.name), title: `${each.name}: ${STATES[plant.kind(each)]}`, tabindex: -1 }))),
      ),
    ),
  );
}
