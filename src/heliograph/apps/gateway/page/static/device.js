// SPDX-License-Identifier: Apache-2.0
// The page of one device: each value with its curve, how it is read, and what happened to it.

import { curve } from "./curve.js";
import { age, present } from "./devices.js";
import { h } from "./dom.js";
import { duration, unit } from "./format.js";
import { needs, needsPanel } from "./needs.js";
import { address } from "./plant.js";
import { clientsPanel, panel, writesPanel } from "./traffic.js";
import { ago, clock, digits, exact, percent, switches } from "./words.js";

const isSet = (value) => value !== undefined && value !== null && value !== "";

function series(plant, device, value) {
  const known = value.curve.filter((each) => each !== null);
  const ends = known.length && !switches(value) ? [...new Set([Math.min(...known), Math.max(...known)].map(digits))] : [];
  const range = ends.length ? `curve ${ends.length > 1 ? "from" : "at"} ${ends.join(" to ")} ${unit(value.unit)}` : "";
  // Only values that are read more seldom than the others have an age of their own.
  const seldom = isSet(value.age) && !value.missing;
  const limits = [isSet(value.below) && `below ${exact(value.below)}`, isSet(value.above) && `above ${exact(value.above)}`].filter(Boolean);
  return h(
    "div",
    { class: `series${value.alarm ? " alarm" : ""}`, "data-key": value.name },
    h("span", {}, h("b", {}, value.name), h("span", { class: "under" }, range), limits.length > 0 && h("span", { class: "under" }, `alarm ${limits.join(" or ")}`)),
    h("span", { class: "curve" }, curve(value, { area: !switches(value) })),
    h("span", { class: "right" }, present(value, device), seldom && h("span", { class: "under" }, `read ${age(plant, value)} ago`), value.missing && h("span", { class: "under" }, `since ${clock(value.since, plant.now)}: ${value.missing}`)),
  );
}

function condition(plant, device) {
  if (device.state === "silent") return `Asleep since ${clock(device.since, plant.now)}, which its silent hours allow.`;
  if (device.state === "failing") return `No ${device.refused ? "values" : "answer"} for ${ago(plant.time - device.since)}. The curves end where its values do.`;
  if (device.state === "starting") return "Reading it for the first time.";
  if (device.state === "elsewhere") return device.by ? `Gateway ${device.by} reads it.` : "Another gateway is about to read it.";
  return `Read ${age(plant, device) || "0 s"} ago. The curves begin at ${clock(plant.begin, plant.now)}.`;
}

function about(plant, device) {
  const line = plant.lines.find((each) => each.address === device.line);
  const facts = {
    address: device.line,
    "unit id": device.unit,
    schema: device.schema,
    "read every": isSet(device.every) && `${device.every} s`,
    "read by": device.by,
    group: device.group,
    [`requests in the last ${device.counted < 60 ? `${device.counted} s` : "minute"}`]: device.requests,
    "of these failed": device.failed,
    "95 % answered under": device.p95 && duration(1e6 * device.p95),
    "line is busy": line && `${percent(line.busy)} of the time, with the gateway's own requests`,
  };
  const known = Object.entries(facts).filter(([, fact]) => isSet(fact) && fact !== false);
  return panel("about-device", "How it is read", "", h("dl", {}, known.map(([name, fact]) => [h("dt", {}, name), h("dd", {}, String(fact))])));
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
  return panel("tries", "Its last failed reading", "", h("div", { class: "rows" }, rows));
}

/** What the page shows of one device. */
export function devicePage(plant, device) {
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
          h("div", { class: "whole" }, h("h1", { id: "subject", tabindex: -1 }, device.name), h("p", {}, condition(plant, device))),
          device.values.map((value) => series(plant, device, value)),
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
