// SPDX-License-Identifier: Apache-2.0
// The panels for connections, export status, Modbus clients and the write log.

import { h, prose, s } from "./dom.js";
import { duration, plural } from "./format.js";
import { counted, losses, waits } from "./needs.js";
import { host } from "./plant.js";
import { clock, count, percent } from "./words.js";

const MAX_LINES = 8;
const MAX_CLIENTS = 10;
// Above this utilization, a line is highlighted as nearly saturated.
const HIGH_UTILIZATION = 0.8;

export function panel(id, title, caption, ...inner) {
  return h("section", { class: "panel", id }, h("div", { class: "title" }, h("h2", {}, title), caption && h("p", {}, caption)), inner);
}

/** A table cell with an optional subtitle. */
const cell = (text, under) => h("td", {}, h("b", {}, text), under && h("span", { class: "under" }, under));
const right = (...children) => h("td", { class: "right num" }, children);

/** A note that lists the gateways whose data is missing from a panel. */
const unknown = ({ mute }) => mute.length > 0 && h("p", { class: "nothing" }, `${mute.join(", ")} ${mute.length === 1 ? "is" : "are"} not reporting and ${mute.length === 1 ? "is" : "are"} not included here.`);

function table(heads, rows) {
  return h(
    "table",
    {},
    h("thead", {}, h("tr", {}, heads.map(([text, kind]) => h("th", { class: kind }, text)))),
    h("tbody", {}, rows),
  );
}

function busy(share) {
  const caption = `busy ${percent(share)} of the time`;
  return s(
    "svg",
    { class: `busy${share > HIGH_UTILIZATION ? " much" : ""}`, viewBox: "0 0 100 10", preserveAspectRatio: "none", role: "img", "aria-label": caption },
    s("title", {}, caption),
    s("rect", { width: (100 * Math.min(1, share)).toFixed(0), height: 10 }),
  );
}

export function linesPanel(plant) {
  const share = (line) => (line.requests ? line.failed / line.requests : 0);
  const worst = plant.lines.toSorted((a, b) => Boolean(b.problem) - Boolean(a.problem) || share(b) - share(a) || b.busy - a.busy);
  const rows = worst.slice(0, MAX_LINES).map((line) =>
    h(
      "tr",
      { "data-key": line.address },
      cell(host(line.address), `${plural(line.devices, "device")}${line.counted < 60 ? `, counted for ${line.counted} s` : ""}`),
      h("td", { class: "right num wide" }, count(line.requests)),
      right(line.failed ? h("b", { class: "bad" }, percent(share(line))) : h("span", { class: "quiet" }, "0")),
      right(line.p95 ? duration(1e6 * line.p95) : "–"),
      h("td", { class: "right" }, busy(line.busy)),
    ),
  );
  const heads = [["address"], ["requests", "right wide"], ["failed", "right"], ["p95", "right"], ["busy", "right"]];
  const some = worst.length > MAX_LINES ? `the ${MAX_LINES} worst of ${worst.length}; ` : "";
  return panel("lines", "Connections", `${some}gateway requests in the last minute`, table(heads, rows), unknown(plant));
}

export function clientsPanel(plant, clients = plant.clients) {
  if (!clients.length) {
    const how = prose("With `serve`, Modbus clients can read a device through this gateway, which reduces the load on the device.");
    return panel("clients", "Modbus clients", "", h("p", { class: "nothing" }, h("b", {}, "No client requests in the last minute."), how), unknown(plant));
  }
  const sum = (its, part) => its.reduce((total, each) => total + part(each), 0);
  const all = [...Map.groupBy(clients, (each) => `${each.client} ${each.gateway}`)].map(([key, its]) => ({ key, its, requests: sum(its, (each) => each.requests) }));
  const busiest = all.toSorted((a, b) => b.requests - a.requests).slice(0, MAX_CLIENTS);
  const rows = busiest.toSorted((a, b) => a.key.localeCompare(b.key)).map(({ key, its, requests }) => {
    const remembered = sum(its, (each) => each.memory * each.requests);
    const refused = sum(its, (each) => each.refused ?? 0);
    const [one] = its;
    const place = `${one.as ? `as ${one.as}, ` : ""}at ${one.listens}${its.some((each) => each.listens !== one.listens) ? " and others" : ""}${plant.whose(one)}`;
    return h(
      "tr",
      { "data-key": key },
      cell(one.client),
      h("td", {}, its.length > 2 ? plural(its.length, "device") : its.map((each) => each.device).join(", "), h("span", { class: "under" }, place)),
      right(count(requests), refused > 0 && h("span", { class: "under" }, `${count(refused)} rejected`)),
      h("td", { class: "right num wide" }, requests ? percent(remembered / requests) : "–"),
    );
  });
  const heads = [["client"], ["device"], ["last minute", "right"], ["from cache", "right wide"]];
  // Other gateways limit the number of rows that they send.
  const cut = plant.gateways.some((each) => each.clients > plant.clients.filter((row) => row.gateway === each.name).length);
  const some = all.length > MAX_CLIENTS ? `the ${MAX_CLIENTS} busiest of ${all.length}` : "all clients";
  const through = plant.gateways.length > 1 ? "the gateways" : "this gateway";
  return panel("clients", "Modbus clients", `${some}, through ${through}${cut ? "; some requests are not counted" : ""}`, table(heads, rows), unknown(plant));
}

/** Formats a written value, showing booleans as on and off like the rest of the page. */
const set = (text) => (text === "True" ? "on" : text === "False" ? "off" : text);

function written(same, plant) {
  const { now } = plant;
  const [one] = same;
  const about = [one.writer, plant.whose(one, "at"), one.reason && `: ${one.reason}`, one.refused && `; ${one.refused}`];
  if (one.until) about.push(`; until ${clock(one.until, now)}, then ${set(one.safe)}`);
  return h(
    "div",
    { class: "write" },
    h("span", { class: "quiet num" }, clock(one.at, now)),
    h(
      "span",
      {},
      h("b", {}, same.length > 1 ? plural(same.length, "device") : one.device),
      `: ${one.value} ${one.old ? `from ${set(one.old)} ` : ""}to ${set(one.new)} `,
      one.refused && h("span", { class: "chip bad" }, "rejected"),
      h("span", { class: "under" }, prose(about.filter(Boolean).join(""))),
    ),
  );
}

export function writesPanel(plant, writes = plant.writes) {
  if (!writes.length) {
    const how = prose("Only the values listed under `writes` in the configuration are writable.");
    // The write log doesn't survive a restart.
    const since = clock(Math.max(plant.since, ...plant.gateways.map((each) => each.since ?? 0)), plant.now);
    return panel("writes", "Writes", "", h("p", { class: "nothing" }, h("b", {}, `No writes since ${since}.`), how), unknown(plant));
  }
  // Simultaneous writes of the same value to several devices share one row.
  const groups = [...Map.groupBy(writes, (each) => JSON.stringify([each.at, each.value, each.new, each.writer, each.refused, each.gateway])).values()];
  return panel("writes", "Writes", "most recent first", h("div", { class: "rows" }, groups.map((same) => written(same, plant))), unknown(plant));
}

function sent(plant, each) {
  const since = plant.gateways.find((gateway) => gateway.name === each.gateway)?.since ?? plant.since;
  // With the disk buffer, data that is only briefly queued isn't counted.
  const nothing = each.away ? "" : each.earlier ? "Readings from before the last start may still be queued." : "No backlog.";
  return [each.waiting ? waits(each) : nothing, `${counted(each, each.sent, "was", "were")} sent since ${clock(since, plant.now)}.`, losses(each)].filter(Boolean).join(" ");
}

export function sendingPanel(plant) {
  const { now, sending } = plant;
  if (!sending.length) {
    const how = prose("Configure a collector under `otlp` or a broker under `mqtt` to export them.");
    return panel("sending", "Export", "", h("p", { class: "nothing" }, h("b", {}, "Values are not being exported."), how), unknown(plant));
  }
  const rows = sending.map((each) =>
    h(
      "div",
      { class: "send" },
      h("span", {}, h("b", {}, each.to, plant.whose(each)), h("span", { class: "quiet" }, ` ${each.address}`)),
      each.away ? h("span", { class: "chip warn" }, `unavailable since ${clock(each.away, now)}`) : h("span", { class: each.sent ? "good" : "quiet" }, each.sent ? "delivering" : "nothing sent yet"),
      h("span", { class: "under" }, prose(sent(plant, each))),
    ),
  );
  const items = sending.some((each) => each.noun === "item") && "items include device values and the gateway's own telemetry";
  return panel("sending", "Export", items, h("div", { class: "rows" }, rows), unknown(plant));
}
