// SPDX-License-Identifier: Apache-2.0
// The panels for connections, export status, Modbus clients and the write log.

import { h, prose, s } from "./dom.js";
import { duration, plural } from "./format.js";
import { formatItemCount, describeLosses, describeBacklog } from "./attention.js";
import { shortAddress } from "./plant.js";
import { formatTime, formatCount, formatPercent } from "./value_format.js";

const MAX_LINES = 8;
const MAX_CLIENTS = 10;
// The length of the gateway's write log.
const MAX_WRITES = 100;
// Above this utilization, a line is highlighted as nearly saturated.
const HIGH_UTILIZATION = 0.8;

export function panel(id, title, caption, ...children) {
    return h(
        "section",
        { class: "panel", id },
        h("div", { class: "title" }, h("h2", {}, title), caption && h("p", {}, caption)),
        children,
    );
}

/** A table cell with an optional subtitle. */
const cell = (text, subtitle) => h("td", {}, h("b", {}, text), subtitle && h("span", { class: "under" }, subtitle));
const numberCell = (...children) => h("td", { class: "right num" }, children);

/** A note that lists the gateways whose data is missing from a panel. */
const incompleteNote = ({ unreportingGateways: names }) =>
    names.length > 0 &&
    h(
        "p",
        { class: "nothing" },
        `${names.join(", ")} ${names.length === 1 ? "is" : "are"} not reporting and ${names.length === 1 ? "is" : "are"} not included here.`,
    );

function table(columns, rows) {
    return h(
        "table",
        {},
        h(
            "thead",
            {},
            h(
                "tr",
                {},
                columns.map(([text, className]) => h("th", { class: className }, text)),
            ),
        ),
        h("tbody", {}, rows),
    );
}

function utilizationBar(share) {
    const caption = `busy ${formatPercent(share)} of the time`;
    return s(
        "svg",
        {
            class: `busy${share > HIGH_UTILIZATION ? " much" : ""}`,
            viewBox: "0 0 100 10",
            preserveAspectRatio: "none",
            role: "img",
            "aria-label": caption,
        },
        s("title", {}, caption),
        s("rect", { width: (100 * Math.min(1, share)).toFixed(0), height: 10 }),
    );
}

export function linesPanel(plant) {
    const failureRate = (line) => (line.requests ? line.failed / line.requests : 0);
    const worst = plant.lines.toSorted(
        (a, b) => Boolean(b.problem) - Boolean(a.problem) || failureRate(b) - failureRate(a) || b.busy - a.busy,
    );
    const rows = worst
        .slice(0, MAX_LINES)
        .map((line) =>
            h(
                "tr",
                { "data-key": line.address },
                cell(
                    shortAddress(line.address),
                    `${plural(line.devices, "device")}${line.counted < 60 ? `, counted for ${line.counted} s` : ""}`,
                ),
                h("td", { class: "right num wide" }, formatCount(line.requests)),
                numberCell(
                    line.failed
                        ? h("b", { class: "bad" }, formatPercent(failureRate(line)))
                        : h("span", { class: "quiet" }, "0"),
                ),
                numberCell(line.p95 ? duration(1e6 * line.p95) : "–"),
                h("td", { class: "right" }, utilizationBar(line.busy)),
            ),
        );
    const columns = [["address"], ["requests", "right wide"], ["failed", "right"], ["p95", "right"], ["busy", "right"]];
    const scope = worst.length > MAX_LINES ? `the ${MAX_LINES} worst of ${worst.length}; ` : "";
    return panel(
        "lines",
        "Connections",
        `${scope}gateway requests in the last minute; p95 of the slowest device`,
        table(columns, rows),
        incompleteNote(plant),
    );
}

export function clientsPanel(plant, clients = plant.clients) {
    if (!clients.length) {
        const hint = prose(
            "With `serve`, Modbus clients can read a device through this gateway, which reduces the load on the device.",
        );
        return panel(
            "clients",
            "Modbus clients",
            "",
            h("p", { class: "nothing" }, h("b", {}, "No client requests in the last minute."), hint),
            incompleteNote(plant),
        );
    }
    const sum = (entries, select) => entries.reduce((total, entry) => total + select(entry), 0);
    const totals = [...Map.groupBy(clients, (entry) => `${entry.client} ${entry.gateway}`)].map(([key, entries]) => ({
        key,
        its: entries,
        requests: sum(entries, (entry) => entry.requests),
    }));
    const busiest = totals.toSorted((a, b) => b.requests - a.requests).slice(0, MAX_CLIENTS);
    const rows = busiest
        .toSorted((a, b) => a.key.localeCompare(b.key))
        .map(({ key, its: entries, requests }) => {
            const cached = sum(entries, (entry) => entry.memory * entry.requests);
            const rejected = sum(entries, (entry) => entry.refused ?? 0);
            const [first] = entries;
            const listener = `${first.as ? `as ${first.as}, ` : ""}at ${first.listens}${entries.some((entry) => entry.listens !== first.listens) ? " and others" : ""}${plant.gatewayPhrase(first)}`;
            return h(
                "tr",
                { "data-key": key },
                cell(first.client),
                h(
                    "td",
                    {},
                    entries.length > 2
                        ? plural(entries.length, "device")
                        : entries.map((entry) => entry.device).join(", "),
                    h("span", { class: "under" }, listener),
                ),
                numberCell(
                    formatCount(requests),
                    rejected > 0 && h("span", { class: "under" }, `${formatCount(rejected)} rejected`),
                ),
                h("td", { class: "right num wide" }, requests ? formatPercent(cached / requests) : "–"),
            );
        });
    const columns = [["client"], ["device"], ["last minute", "right"], ["from cache", "right wide"]];
    // Other gateways limit the number of rows that they send.
    const isTruncated = plant.gateways.some(
        (gateway) => gateway.clients > plant.clients.filter((row) => row.gateway === gateway.name).length,
    );
    const scope = totals.length > MAX_CLIENTS ? `the ${MAX_CLIENTS} busiest of ${totals.length}` : "all clients";
    const through = plant.gateways.length > 1 ? "the gateways" : "this gateway";
    return panel(
        "clients",
        "Modbus clients",
        `${scope}, through ${through}${isTruncated ? "; some requests are not counted" : ""}`,
        table(columns, rows),
        incompleteNote(plant),
    );
}

/** Formats a written value, showing booleans as on and off like the rest of the page. */
function formatWritten(text) {
    if (text === "True") return "on";
    return text === "False" ? "off" : text;
}

function writeRow(writes, plant) {
    const { now } = plant;
    const [write] = writes;
    const details = [
        write.writer,
        plant.gatewayPhrase(write, "at"),
        write.reason && `: ${write.reason}`,
        write.refused && `; ${write.refused}`,
    ];
    if (write.until) details.push(`; until ${formatTime(write.until, now)}, then ${formatWritten(write.safe)}`);
    return h(
        "div",
        { class: "write" },
        h("span", { class: "quiet num" }, formatTime(write.at, now)),
        h(
            "span",
            {},
            h("b", {}, writes.length > 1 ? plural(writes.length, "device") : write.device),
            `: ${write.value} ${write.old ? `from ${formatWritten(write.old)} ` : ""}to ${formatWritten(write.new)} `,
            write.refused && h("span", { class: "chip bad" }, "rejected"),
            h("span", { class: "under" }, prose(details.filter(Boolean).join(""))),
        ),
    );
}

export function writesPanel(plant, writes = plant.writes) {
    if (!writes.length) {
        const hint = prose("Only the values listed under `writes` in the configuration are writable.");
        // The write log doesn't survive a restart.
        const since = formatTime(
            Math.max(plant.since, ...plant.gateways.map((gateway) => gateway.since ?? 0)),
            plant.now,
        );
        return panel(
            "writes",
            "Writes",
            "",
            h("p", { class: "nothing" }, h("b", {}, `No writes since ${since}.`), hint),
            incompleteNote(plant),
        );
    }
    // Simultaneous writes of the same value to several devices share one row.
    const groups = [
        ...Map.groupBy(writes, (write) =>
            JSON.stringify([write.at, write.value, write.new, write.writer, write.refused, write.gateway]),
        ).values(),
    ];
    return panel(
        "writes",
        "Writes",
        `most recent first${plant.writes.length < MAX_WRITES ? "" : `; only the plant's last ${MAX_WRITES} are kept`}`,
        h(
            "div",
            { class: "rows" },
            groups.map((batch) => writeRow(batch, plant)),
        ),
        incompleteNote(plant),
    );
}

function describeDelivery(plant, destination) {
    const since = plant.gateways.find((gateway) => gateway.name === destination.gateway)?.since ?? plant.since;
    // With the disk buffer, data that is only briefly queued isn't counted.
    const idleText = destination.away
        ? ""
        : destination.earlier
          ? "Readings from before the last start may still be queued."
          : "No backlog.";
    return [
        destination.waiting ? describeBacklog(destination) : idleText,
        `${formatItemCount(destination, destination.sent, "was", "were")} sent since ${formatTime(since, plant.now)}.`,
        describeLosses(destination),
    ]
        .filter(Boolean)
        .join(" ");
}

export function sendingPanel(plant) {
    const { now, sending } = plant;
    if (!sending.length) {
        const hint = prose("Add one under `otlp` or `mqtt`. Prometheus scrapes are not shown here.");
        return panel(
            "sending",
            "Export",
            "",
            h("p", { class: "nothing" }, h("b", {}, "No collector or MQTT broker is configured."), hint),
            incompleteNote(plant),
        );
    }
    const rows = sending.map((destination) =>
        h(
            "div",
            { class: "send" },
            h(
                "span",
                {},
                h("b", {}, destination.to, plant.gatewayPhrase(destination)),
                h("span", { class: "quiet" }, ` ${destination.address}`),
            ),
            destination.away
                ? h("span", { class: "chip warn" }, `unavailable since ${formatTime(destination.away, now)}`)
                : h(
                      "span",
                      { class: destination.sent ? "good" : "quiet" },
                      destination.sent ? `${plant.isOutdated ? "was " : ""}delivering` : "nothing sent yet",
                  ),
            h("span", { class: "under" }, prose(describeDelivery(plant, destination))),
        ),
    );
    const items =
        sending.some((destination) => destination.noun === "item") &&
        "items include device values and the gateway's own telemetry";
    return panel("sending", "Export", items, h("div", { class: "rows" }, rows), incompleteNote(plant));
}
