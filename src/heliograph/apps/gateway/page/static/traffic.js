// SPDX-License-Identifier: Apache-2.0
// What passes through the gateway: requests to devices, values to their targets, clients, and what was written.

import { h, prose, s } from "./dom.js";
import { duration, plural } from "./format.js";
import { counted, losses, waits } from "./needs.js";
import { host } from "./plant.js";
import { clock, count, percent } from "./words.js";

const WORST = 8;
const CLIENTS = 10;
// Above this share of the time, a line has no room for more.
const BUSY = 0.8;

export function panel(id, title, said, ...inner) {
  return h("section", { class: "panel", id }, h("div", { class: "title" }, h("h2", {}, title), said && h("p", {}, said)), inner);
}

/** A cell's text, and a line below it. */
const cell = (text, under) => h("td", {}, h("b", {}, text), under && h("span", { class: "under" }, under));
const right = (...children) => h("td", { class: "right num" }, children);

/** Names the gateways of which a part knows nothing. */
const unknown = ({ mute }) => mute.length > 0 && h("p", { class: "nothing" }, `${mute.join(", ")} ${mute.length === 1 ? "does" : "do"} not report, and ${mute.length === 1 ? "is" : "are"} left out here.`);

function table(heads, rows) {
  return h(
    "table",
    {},
    h("thead", {}, h("tr", {}, heads.map(([text, kind]) => h("th", { class: kind }, text)))),
    h("tbody", {}, rows),
  );
}

function busy(share) {
  const said = `busy ${percent(share)} of the time`;
  return s(
    "svg",
    { class: `busy${share > BUSY ? " much" : ""}`, viewBox: "0 0 100 10", preserveAspectRatio: "none", role: "img", "aria-label": said },
    s("title", {}, said),
    s("rect", { width: (100 * Math.min(1, share)).toFixed(0), height: 10 }),
  );
}

export function linesPanel(plant) {
  const share = (line) => (line.requests ? line.failed / line.requests : 0);
  const worst = plant.lines.toSorted((a, b) => Boolean(b.problem) - Boolean(a.problem) || share(b) - share(a) || b.busy - a.busy);
  const rows = worst.slice(0, WORST).map((line) =>
    h(
      "tr",
      { "data-key": line.address },
      cell(host(line.address), `${plural(line.devices, "device")}${line.counted < 60 ? `, counted anew ${line.counted} s ago` : ""}`),
      h("td", { class: "right num wide" }, count(line.requests)),
      right(line.failed ? h("b", { class: "bad" }, percent(share(line))) : h("span", { class: "quiet" }, "0")),
      right(line.p95 ? duration(1e6 * line.p95) : "–"),
      h("td", { class: "right" }, busy(line.busy)),
    ),
  );
  const heads = [["to"], ["requests", "right wide"], ["failed", "right"], ["95 % under", "right"], ["busy", "right"]];
  const some = worst.length > WORST ? `the ${WORST} worst of ${worst.length}; ` : "";
  return panel("lines", "Connections", `${some}own requests of the last minute`, table(heads, rows), unknown(plant));
}

export function clientsPanel(plant, clients = plant.clients) {
  if (!clients.length) {
    const how = prose("With `serve`, other programs read a device through this gateway, which spares the device.");
    return panel("clients", "Who reads here", "", h("p", { class: "nothing" }, h("b", {}, "No other program has read here in the last minute."), how), unknown(plant));
  }
  const sum = (its, part) => its.reduce((total, each) => total + part(each), 0);
  const all = [...Map.groupBy(clients, (each) => `${each.client} ${each.gateway}`)].map(([key, its]) => ({ key, its, requests: sum(its, (each) => each.requests) }));
  const busiest = all.toSorted((a, b) => b.requests - a.requests).slice(0, CLIENTS);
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
      right(count(requests), refused > 0 && h("span", { class: "under" }, `${count(refused)} refused`)),
      h("td", { class: "right num wide" }, requests ? percent(remembered / requests) : "–"),
    );
  });
  const heads = [["client"], ["device"], ["last minute", "right"], ["from memory", "right wide"]];
  // Another gateway sends only so many rows.
  const cut = plant.gateways.some((each) => each.clients > plant.clients.filter((row) => row.gateway === each.name).length);
  const some = all.length > CLIENTS ? `the ${CLIENTS} busiest of ${all.length}` : "other programs";
  const through = plant.gateways.length > 1 ? "the gateways" : "this gateway";
  return panel("clients", "Who reads here", `${some}, through ${through}${cut ? "; some requests are not counted" : ""}`, table(heads, rows), unknown(plant));
}

/** A written value, with switches in the words that the devices have on this page. */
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
      one.refused && h("span", { class: "chip bad" }, "refused"),
      h("span", { class: "under" }, prose(about.filter(Boolean).join(""))),
    ),
  );
}

export function writesPanel(plant, writes = plant.writes) {
  if (!writes.length) {
    const how = prose("Only what `writes` allows in the gateway's file can be.");
    // A gateway forgets its writes when it ends.
    const since = clock(Math.max(plant.since, ...plant.gateways.map((each) => each.since ?? 0)), plant.now);
    return panel("writes", "What was written", "", h("p", { class: "nothing" }, h("b", {}, `Nothing was written since ${since}.`), how), unknown(plant));
  }
  // The same value written to many devices at once is one line.
  const groups = [...Map.groupBy(writes, (each) => JSON.stringify([each.at, each.value, each.new, each.writer, each.refused, each.gateway])).values()];
  return panel("writes", "What was written", "the latest", h("div", { class: "rows" }, groups.map((same) => written(same, plant))), unknown(plant));
}

function sent(plant, each) {
  const since = plant.gateways.find((gateway) => gateway.name === each.gateway)?.since ?? plant.since;
  // With `keep`, what waits for a moment is not counted.
  const nothing = each.away ? "" : each.earlier ? "Readings from before the start may wait." : "Nothing is overdue.";
  return [each.waiting ? waits(each) : nothing, `${counted(each, each.sent, "was", "were")} sent since ${clock(since, plant.now)}.`, losses(each)].filter(Boolean).join(" ");
}

export function sendingPanel(plant) {
  const { now, sending } = plant;
  if (!sending.length) {
    const how = prose("Name a collector in `otlp`, or a broker in `mqtt`, to send them on.");
    return panel("sending", "Where the values go", "", h("p", { class: "nothing" }, h("b", {}, "They are sent nowhere."), how), unknown(plant));
  }
  const rows = sending.map((each) =>
    h(
      "div",
      { class: "send" },
      h("span", {}, h("b", {}, each.to, plant.whose(each)), h("span", { class: "quiet" }, ` ${each.address}`)),
      each.away ? h("span", { class: "chip warn" }, `away since ${clock(each.away, now)}`) : h("span", { class: each.sent ? "good" : "quiet" }, each.sent ? "arrives" : "nothing sent yet"),
      h("span", { class: "under" }, prose(sent(plant, each))),
    ),
  );
  const items = sending.some((each) => each.noun === "item") && "items: values, and a gateway's own telemetry";
  return panel("sending", "Where the values go", items, h("div", { class: "rows" }, rows), unknown(plant));
}
