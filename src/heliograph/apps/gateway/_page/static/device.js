// SPDX-License-Identifier: Apache-2.0
// The device details view: a chart for each value, polling statistics and recent activity.

import { sparkline } from "./sparkline.js";
import { age, timeAxis, currentValue, omittedValuesNote, wrappable } from "./devices.js";
import { h } from "./dom.js";
import { duration, unit } from "./format.js";
import { attentionEntries, attentionPanel } from "./attention.js";
import { deviceLink } from "./plant.js";
import { clientsPanel, panel, writesPanel } from "./traffic.js";
import {
    formatAge,
    formatTime,
    formatNumber,
    formatExact,
    formatValue,
    label,
    formatPercent,
    isDiscrete,
} from "./value_format.js";

// A device with more values than this gets a filter.
const MAX_UNFILTERED_VALUES = 8;

const isSet = (value) => value !== undefined && value !== null && value !== "";

/** Describes the scale of a value's chart. The value may have left that range between two samples. */
function describeSamples(value) {
    const samples = value.curve.filter((point) => point !== null);
    if (!samples.length || isDiscrete(value) || value.secondary) return "";
    const [low, high] = [Math.min(...samples), Math.max(...samples)].map(formatNumber);
    return low === high ? "" : `samples from ${low} to ${high} ${unit(value.unit)}`;
}

function valueRow(plant, device, value) {
    const text = typeof value.value === "number" ? formatExact(value.value, value.unit) : formatValue(value);
    // Only values that are polled less often than the rest have their own age.
    const hasSeparateAge = isSet(value.age) && !value.missing;
    const limits = [
        isSet(value.below) && `below ${formatExact(value.below, value.unit)}`,
        isSet(value.above) && `above ${formatExact(value.above, value.unit)}`,
    ].filter(Boolean);
    return h(
        "div",
        {
            class: `series${value.secondary ? " secondary" : ""}`,
            "data-key": `value ${value.name}`, // the prefix distinguishes it from the IDs of its siblings
        },
        h(
            "span",
            {},
            h("b", { title: value.name }, wrappable(label(value))),
            h("span", { class: "under" }, describeSamples(value)),
            limits.length > 0 &&
                h("span", { class: "under" }, `alarm ${value.coded ? "for codes " : ""}${limits.join(" or ")}`),
        ),
        h("span", { class: "curve" }, sparkline(value, { area: !isDiscrete(value) && !value.secondary })),
        h(
            "span",
            { class: typeof value.value === "string" ? "right text" : "right" },
            currentValue(plant, device, value, text),
            hasSeparateAge && h("span", { class: "under" }, `read ${age(plant, value)} ago`),
            value.missing &&
                h("span", { class: "under" }, `since ${formatTime(value.since, plant.now)}: ${value.missing}`),
        ),
    );
}

function describeState(plant, device) {
    if (device.state === "silent")
        return `Asleep since ${formatTime(device.since, plant.now)}, during its configured silent hours.`;
    if (device.state === "failing" && device.values.some((value) => value.current))
        return `Some of its values have been unavailable for ${formatAge(plant.outageDuration(device))}.`;
    if (device.state === "failing")
        return `No ${device.refused ? "values" : "response"} for ${formatAge(plant.outageDuration(device))}.`;
    if (device.state === "disabled") return "Turned off because of a mistake, which the overview describes.";
    if (device.state === "starting") return "Waiting for the first reading.";
    if (device.state === "elsewhere")
        return device.by
            ? `Gateway ${device.by} polls this device.`
            : "Another gateway is about to take over this device.";
    return `Read ${age(plant, device) || "0 s"} ago.`;
}

function pollingPanel(plant, device) {
    const line = plant.lines.find((candidate) => candidate.address === device.line);
    const facts = {
        address: device.line,
        "unit ID": device.unit,
        schema: device.schema,
        "poll interval": isSet(device.every) && `${device.every} s`,
        demoted: device.demoted && "tried at least every 2 minutes, to leave the line to other devices",
        "polled by": device.by,
        group: device.group,
        [`requests in the last ${device.counted < 60 ? `${device.counted} s` : "minute"}`]: device.requests,
        "failed requests": device.failed,
        "p95 latency": device.p95 && duration(1e6 * device.p95),
        "line utilization": line && `${formatPercent(line.busy)} (the gateway's own requests)`,
    };
    const availableFacts = Object.entries(facts).filter(([, fact]) => isSet(fact) && fact !== false);
    return panel(
        "about-device",
        "Polling",
        "",
        h(
            "dl",
            {},
            availableFacts.map(([name, fact]) => [h("dt", {}, name), h("dd", {}, String(fact))]),
        ),
    );
}

function attemptsPanel(plant, device) {
    const rows = device.tries.map((attempt) =>
        h(
            "div",
            { class: "send" },
            h("span", {}, attempt.asked),
            h("span", { class: attempt.good ? "good" : "bad" }, attempt.said),
            h(
                "span",
                { class: "under" },
                `${new Date(attempt.at).toLocaleTimeString("en-GB")}, after ${duration(1e6 * attempt.took)}`,
            ),
        ),
    );
    const caption = `${formatAge(plant.time - device.tries[0].at)} ago`;
    return panel("tries", "Last failed poll", caption, h("div", { class: "rows" }, rows));
}

function valueRows(plant, device, text) {
    const query = text.trim().toLowerCase();
    const matches = device.values.filter((value) =>
        [value.name, label(value), unit(value.unit)].some((part) => part.toLowerCase().includes(query)),
    );
    if (query && !matches.length)
        return h(
            "p",
            { class: "nothing" },
            h("b", {}, `No value matches “${text.trim()}”.`),
            "The filter searches names and units.",
        );
    // Values with an alarm limit come first, even if they are settings or diagnostics.
    const isSecondary = (value) => value.secondary && !isSet(value.above) && !isSet(value.below);
    const secondary = matches.filter(isSecondary);
    const sampling = h("span", { class: "under" }, `sampled about every ${formatAge(plant.curves.every)}`);
    return [
        matches.some((value) => value.curve.length) &&
            h("div", { class: "axis", id: "axis" }, sampling, timeAxis(plant, 3)),
        matches.filter((value) => !isSecondary(value)).map((value) => valueRow(plant, device, value)),
        secondary.length > 0 && h("h2", { id: "secondary" }, "Settings and diagnostics"),
        secondary.map((value) => valueRow(plant, device, value)),
    ];
}

/** Renders the details view of a device. `text` is the content of `filter`, its search input. */
export function devicePage(plant, device, text, filter) {
    const entries = attentionEntries(plant).filter((entry) => entry.to === deviceLink(device.name));
    const clients = plant.clients.filter((client) => client.device === device.name);
    const writes = plant.writes.filter((write) => write.device === device.name);
    return [
        h("p", { id: "crumbs" }, h("a", { class: "button", href: "#", id: "back" }, "‹ All devices")),
        h(
            "div",
            { class: "split", id: "device" },
            h(
                "div",
                {},
                attentionPanel(entries, plant.now, { expanded: true }),
                h(
                    "section",
                    { class: "panel", id: "values" },
                    h(
                        "div",
                        { class: "whole" },
                        h(
                            "div",
                            {},
                            h("h1", { id: "subject", tabindex: -1 }, device.name),
                            h("p", {}, describeState(plant, device)),
                            omittedValuesNote(device),
                        ),
                        device.values.length > MAX_UNFILTERED_VALUES && filter,
                    ),
                    valueRows(plant, device, text),
                ),
            ),
            h(
                "div",
                {},
                pollingPanel(plant, device),
                device.tries?.length > 0 && attemptsPanel(plant, device),
                clients.length > 0 && clientsPanel(plant, clients),
                writes.length > 0 && writesPanel(plant, writes),
            ),
        ),
    ];
}
