// SPDX-License-Identifier: Apache-2.0
// The device details view: a chart for each value, polling statistics and recent activity.

import { curve } from "./curve.js";
import { age, hours, present, wrappable } from "./devices.js";
import { h } from "./dom.js";
import { duration, unit } from "./format.js";
import { needs, needsPanel } from "./needs.js";
import { address } from "./plant.js";
import { clientsPanel, panel, writesPanel } from "./traffic.js";
import { ago, clock, digits, exact, label, percent, switches } from "./words.js";

// A device with more values than this gets a filter.
const MAX_UNFILTERED_VALUES = 8;

const isSet = (value) => value !== undefined && value !== null && value !== "";

function series(plant, device, value) {
  const known = value.curve.filter((each) => each !== null);
  const ends = known.length && !switches(value) && !value.secondary ? [...new Set([Math.min(...known), Math.max(...known)].map(digits))] : [];
  const range = ends.length ? `${ends.length > 1 ? "range" : "constant at"} ${ends.join(" to ")} ${unit(value.unit)}` : "";
  // Only values that are polled less often than the rest have their own age.
  const seldom = isSet(value.age) && !value.missing;
  const limits = [isSet(value.below) && `below ${exact(value.below)}`, isSet(value.above) && `above ${exact(value.above)}`].filter(Boolean);
  return h(
    "div",
    { class: `series${value.alarm ? " alarm" : ""}${value.secondary ? " secondary" : ""}`, "data-key": value.name },
    h("span", {}, h("b", { title: value.name }, wrappable(label(value))), h("span", { class: "under" }, range), limits.length > 0 && h("span", { class: "under" }, `alarm ${limits.join(" or ")}`)),
    h("span", { class: "curve" }, curve(value, { area: !switches(value) && !value.secondary })),
    h("span", { class: "right" }, present(value, device), seldom && h("span", { class: "under" }, `read ${age(plant, value)} ago`), value.missing && h("span", { class: "under" }, `since ${clock(value.since, plant.now)}: ${value.missing}`)),
  );
}

function condition(plant, device) {
  if (device.state === "silent") return `Asleep since ${clock(device.since, plant.now)}, during its configured silent hours.`;
  if (device.state === "failing") return `No ${device.refused ? "values" : "response"} for ${ago(plant.time - device.since)}. The charts end at the last reading.`;
  if (device.state === "starting") return "Waiting for the first reading.";
  if (device.state === "elsewhere") return device.by ? `Gateway ${device.by} polls this device.` : "Another gateway is about to take over this device.";
  return `Read ${age(plant, device) || "0 s"} ago.`;
}

function about(plant, device) {
  const line = plant.lines.find((each) => each.address === device.line);
  const facts = {
    address: device.line,
    "unit ID": device.unit,
    schema: device.schema,
    "poll interval": isSet(device.every) && `${device.every} s`,
    "polled by": device.by,
    group: device.group,
    [`requests in the last ${device.counted < 60 ? `${device.counted} s` : "minute"}`]: device.requests,
    "failed requests": device.failed,
    "p95 latency": device.p95 && duration(1e6 * device.p95),
    "line utilization": line && `${percent(line.busy)} (the gateway's own requests)`,
  };
  const known = Object.entries(facts).filter(([, fact]) => isSet(fact) && fact !== false);
  return panel("about-device", "Polling", "", h("dl", {}, known.map(([name, fact]) => [h("dt", {}, name), h("dd", {}, String(fact))])));
}

function tries(device) {
  const rows = device.tries.map((each) =>
    h(
      "div",
      { class: "send" },
      h("span", {}, each.asked),
      h("span", { class: each.good ? "good" : "bad" }, each.said),
      h("span", { class: "under" }, `${new Date(each.at).toLocaleTimeString("en-GB")}, after ${duration(1e6 * each.took)}`),
    ),
  );
  return panel("tries", "Last failed poll", "", h("div", { class: "rows" }, rows));
}

function valueRows(plant, device, text) {
  const wanted = text.trim().toLowerCase();
  const found = device.values.filter((each) => [each.name, label(each), unit(each.unit)].some((part) => part.toLowerCase().includes(wanted)));
  if (wanted && !found.length) return h("p", { class: "nothing" }, h("b", {}, `No value matches “${text.trim()}”.`), "The filter searches names and units.");
  // Values with an alarm limit come first, even if they are settings or diagnostics.
  const isLast = (each) => each.secondary && !isSet(each.above) && !isSet(each.below);
  const last = found.filter(isLast);
  return [
    found.some((each) => each.curve.length) && h("div", { class: "axis", id: "axis" }, hours(plant, 3)),
    found.filter((each) => !isLast(each)).map((each) => series(plant, device, each)),
    last.length > 0 && h("h2", { id: "secondary" }, "Settings and diagnostics"),
    last.map((each) => series(plant, device, each)),
  ];
}

/** Renders the details view of a device. `text` is the content of `filter`, its search input. */
export function devicePage(plant, device, text, filter) {
  const its = needs(plant).filter((each) => each.to === address(device.name));
  const clients = plant.clients.filter((each) => each.device === device.name);
  const writes = plant.writes.filter((each) => each.device === device.name);
  return [
    h("p", { id: "crumbs" }, h("a", { class: "button", href: "#", id: "back" }, "‹ All devices")),
    h(
      "div",
      { class: "split", id: "device" },
      h(
        "div",
        {},
        needsPanel(its, plant.now, { all: true }),
        h(
          "section",
          { class: "panel", id: "values" },
          h(
            "div",
            { class: "whole" },
            h("div", {}, h("h1", { id: "subject", tabindex: -1 }, device.name), h("p", {}, condition(plant, device))),
            device.values.length > MAX_UNFILTERED_VALUES && filter,
          ),
          valueRows(plant, device, text),
        ),
      ),
      h(
        "div",
        {},
        about(plant, device),
        device.tries?.length > 0 && tries(device),
        clients.length > 0 && clientsPanel(plant, clients),
        writes.length > 0 && writesPanel(plant, writes),
      ),
    ),
  ];
}
