// SPDX-License-Identifier: Apache-2.0
// The device list: cards for a few devices, tiles for dozens, collapsible groups for hundreds. The order is stable.

import { attentionEntries } from "./attention.js";
import { sparkline } from "./sparkline.js";
import { h, s, walkable } from "./dom.js";
import { plural, unit } from "./format.js";
import { deviceLink, isImplausible, failureLabel } from "./plant.js";
import { formatAge, formatTime, formatNumber, label, formatValue, isDiscrete } from "./value_format.js";

const STATUS_LABELS = {
    ok: "online",
    alarm: "alarm",
    implausible: "implausible",
    silent: "asleep",
    starting: "first reading",
    disabled: "turned off",
    elsewhere: "unknown",
};
/** The maximum number of devices that are shown as cards, and as tiles. */
export const MAX_CARDS = 8;
export const MAX_TILES = 60;
const VALUES_PER_TILE = 4;
/** A value with more characters gets a smaller font where values are shown large. */
const MAX_SHORT_VALUE_CHARS = 8;
/** The number of columns for each number of cards, which keeps the rows evenly filled. */
const CARD_COLUMNS = [0, 1, 2, 3, 4, 3, 3, 4, 4];

const statusLabel = (device, status) => (status === "failing" ? failureLabel(device) : STATUS_LABELS[status]);

/** A badge for the gateway that polls a device, shown only in a fleet. */
function gatewayBadge(plant, device) {
    if (plant.gateways.length < 2 || !device.by) return null;
    return h(
        "span",
        { class: `by ${gatewayColor(plant, device.by)}`, title: `polled by ${device.by}` },
        plant.shortName(device.by),
    );
}

export const gatewayColor = (plant, gateway) =>
    `m${plant.gateways.findIndex((candidate) => candidate.name === gateway) % 8}`;

/** The formatted age of a device's values, or "" if it has none. */
export const age = (plant, device) =>
    typeof device.age === "number" ? formatAge(plant.time - plant.now + 1000 * device.age) : "";

/** Marks an alarm and implausible values. An alarm stays raised while its device is failing or asleep. */
const warningChips = (plant, device) => [
    plant.hasAlarm(device) && h("span", { class: "chip warn" }, STATUS_LABELS.alarm),
    isImplausible(device) && h("span", { class: "chip warn" }, STATUS_LABELS.implausible),
];

function statusBadge(plant, device) {
    switch (device.state) {
        case "failing":
            return h(
                "span",
                { class: "chip bad" },
                `${failureLabel(device)} for ${formatAge(plant.outageDuration(device))}`,
            );
        case "silent":
            return h("span", { class: "chip plain" }, `asleep since ${formatTime(device.since, plant.now)}`);
        case "disabled":
            return h("span", { class: "chip warn" }, STATUS_LABELS.disabled);
        case "starting":
        case "elsewhere":
            return h("span", { class: "quiet" }, STATUS_LABELS[device.state]);
        default:
            return h("span", { class: "quiet num", title: "time since the last response" }, age(plant, device));
    }
}

/** The current value, or the last known value in gray. `text` overrides its rounded form. */
export function currentValue(plant, device, value, text = formatValue(value)) {
    // Devices report a lifetime total of 0 while they are asleep, so it counts as no value.
    if (value.unsupplied) return h("span", { class: "now old" }, value.total ? "0 or not reported" : "not reported");
    const classes = `now${text.length > MAX_SHORT_VALUE_CHARS ? " long" : ""}${value.alarm ? " alarm" : ""}`;
    const suffix = [" ", h("i", {}, unit(value.unit))];
    if (!plant.isCurrent(device, value))
        return h("span", { class: `${classes} old` }, value.value === null ? "–" : ["was ", wrappable(text)], suffix);
    const attributes = value.implausible
        ? { class: `${classes} implausible`, title: "implausible value" }
        : { class: classes };
    return h("span", attributes, h("b", {}, wrappable(text)), suffix);
}

/** A note for a device of which only some values are shown. */
export const omittedValuesNote = ({ values, value_count: total }, shown = values.length) =>
    shown < total && h("span", { class: "under omitted" }, `${shown} of ${total} values`);

/** Lets a long name wrap after its underscores. Truncating it would hide the end, where similar names differ. */
export const wrappable = (text) => text.split(/(?<=_)/).flatMap((word, index) => (index ? [h("wbr"), word] : word));

const valueName = (value) => h("span", { class: "name", title: value.name }, wrappable(label(value)));

function deviceHeader(plant, device) {
    return h(
        "span",
        { class: "head" },
        h("b", {}, device.name),
        gatewayBadge(plant, device),
        device.demoted &&
            h("span", { class: "chip plain", title: "polled less often until it responds" }, "demoted"),
        warningChips(plant, device),
        statusBadge(plant, device),
    );
}

function tile(plant, device) {
    const values = device.values.filter((value, index) => index < VALUES_PER_TILE || value.alarm);
    return h(
        "a",
        { class: `tile ${plant.status(device)}`, href: deviceLink(device.name), "data-key": device.name },
        deviceHeader(plant, device),
        values.map((value) =>
            h("span", { class: "value" }, valueName(value), sparkline(value), currentValue(plant, device, value)),
        ),
        omittedValuesNote(device, values.length),
    );
}

/** The time axis that all charts share, with `ticks` evenly spaced labels. */
export function timeAxis(plant, ticks) {
    const span = plant.now - plant.chartStart;
    const times = Array.from({ length: ticks }, (_, index) => plant.chartStart + (span * index) / (ticks - 1));
    function text(time, index) {
        if (span >= ticks * 60_000 || plant.isOutdated) return formatTime(time, plant.now);
        return index === ticks - 1 ? "now" : `${Math.round((plant.now - time) / 1000)} s ago`;
    }
    return h(
        "span",
        { class: "hours" },
        times.map((time, index) => h("span", {}, text(time, index))),
    );
}

function card(plant, device) {
    const [main, ...others] = device.values;
    return h(
        "a",
        { class: `panel card ${plant.status(device)}`, href: deviceLink(device.name), "data-key": device.name },
        deviceHeader(plant, device),
        main && [
            h("span", { class: "main" }, currentValue(plant, device, main)),
            valueName(main),
            sparkline(main, { area: true }),
            main.curve.some((point) => point !== null) && timeAxis(plant, 2),
        ],
        others.map((value) => h("span", { class: "value" }, valueName(value), currentValue(plant, device, value))),
        omittedValuesNote(device),
    );
}

/** Draws a bar for each device of the most common type, which makes outliers easy to spot. */
function comparisonBars(plant, peers) {
    const max =
        Math.max(...peers.filter((device) => device.state === "ok").map((device) => device.values[0].value), 0) || 1;
    return s(
        "svg",
        { class: "each", viewBox: `0 0 ${peers.length} 10`, preserveAspectRatio: "none", "aria-hidden": "true" },
        peers.map((device, index) => {
            const hasNoValue = device.state !== "ok";
            const height = hasNoValue ? 2 : Math.max(0.6, (10 * device.values[0].value) / max);
            const isOutlier = plant.outliers.some((outlier) => outlier.device === device);
            const kind = isOutlier ? "low" : plant.status(device);
            return s("rect", {
                class: kind,
                x: index + 0.12,
                width: 0.76,
                y: (10 - height).toFixed(1),
                height: height.toFixed(1),
            });
        }),
    );
}

function groupSummary(plant, devices) {
    if (plant.isOutdated) return h("span", { class: "quiet" }, plural(devices.length, "device"));
    const failing = devices.filter((device) => device.state === "failing").length;
    const alarms = devices.filter((device) => plant.hasAlarm(device)).length;
    const implausible = devices.filter(isImplausible).length;
    const asleep = devices.filter((device) => device.state === "silent").length;
    const responding = devices.filter((device) => device.state === "ok").length;
    if (alarms || failing || implausible)
        return h(
            "span",
            { class: "problems" },
            alarms > 0 && h("b", { class: "warn" }, plural(alarms, "device"), " with an alarm"),
            failing > 0 && h("b", { class: "bad" }, `${failing} of ${devices.length} without values`),
            implausible > 0 && h("b", { class: "warn" }, `${implausible} of ${devices.length} implausible`),
        );
    if (asleep) return h("span", { class: "quiet" }, `${asleep} of ${devices.length} asleep`);
    const share = responding < devices.length ? `${responding} of ${devices.length}` : devices.length;
    return h("span", { class: "quiet" }, `${share} responding`);
}

function rowReading(plant, device, value) {
    if (device.state === "failing") return h("b", { class: "now bad" }, failureLabel(device));
    return value ? currentValue(plant, device, value) : h("span", { class: "now old" }, STATUS_LABELS[device.state]);
}

function deviceRow(plant, device) {
    const [value] = device.values;
    return h(
        "a",
        { href: deviceLink(device.name), "data-key": device.name },
        h(
            "span",
            { class: "value" },
            h("span", { class: "head" }, h("span", {}, wrappable(device.name)), warningChips(plant, device)),
            value && sparkline(value),
            rowReading(plant, device, value),
        ),
        h("span", { class: "quiet num" }, age(plant, device)),
    );
}

function collapsibleGroup(plant, name, devices, { opened, redraw }) {
    const numericDevices = devices.filter((device) => typeof device.values[0]?.value === "number");
    const devicesByType = [
        ...Map.groupBy(numericDevices, (device) => `${device.schema} ${device.values[0].name}`).values(),
    ];
    const peers = devicesByType.reduce(
        (largest, candidate) => (candidate.length > largest.length ? candidate : largest),
        [],
    );
    const mainValues = peers.filter((device) => device.state === "ok").map((device) => device.values[0]);
    const readings = mainValues.map((value) => value.value);
    const scope = readings.length < devices.length ? ` on ${plural(readings.length, "device")}` : "";
    const bounds = new Set([Math.min(...readings), Math.max(...readings)].map((bound) => formatNumber(bound)));
    const range = mainValues.length
        ? `${label(mainValues[0])} ${[...bounds].join(" to ")} ${unit(mainValues[0].unit)}${scope}`
        : "";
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
        h(
            "summary",
            { onclick: toggle },
            h("b", {}, wrappable(name || "others")),
            groupSummary(plant, devices),
            comparisonBars(plant, peers),
            h("span", { class: "range quiet" }, range),
        ),
        h("div", { class: "inner" }, open && devices.map((device) => deviceRow(plant, device))),
    );
}

function filterDevices(plant, text) {
    const query = text.trim().toLowerCase();
    if (!query) return plant.devices;
    const entriesByLink = Map.groupBy(attentionEntries(plant), (entry) => entry.to);
    const searchTerms = (device) => [
        device.name,
        device.group,
        device.line,
        device.schema,
        statusLabel(device, device.state),
        device.demoted ? "demoted" : "",
        ...(entriesByLink.get(deviceLink(device.name)) ?? []).map(({ chip: [, chipText] }) => chipText),
        ...device.values.filter(isDiscrete).map((value) => formatValue(value)),
    ];
    return plant.devices.filter((device) => searchTerms(device).some((term) => term?.toLowerCase().includes(query)));
}

function deviceList(plant, view) {
    const { text } = view;
    const matches = filterDevices(plant, text);
    if (!matches.length) {
        return h(
            "p",
            { class: "nothing" },
            h("b", {}, `No device matches “${text.trim()}”.`),
            "The filter searches names, groups, addresses, schemas and the states on this page.",
        );
    }
    const groups = [...Map.groupBy(matches, (device) => device.group)];
    if (matches.length > MAX_TILES)
        return h(
            "div",
            { class: "many" },
            groups.map(([name, devices]) => collapsibleGroup(plant, name, devices, view)),
        );
    return groups.map(([name, devices]) =>
        h(
            "div",
            { class: "group", "data-key": `group ${name}` },
            groups.length > 1 && h("h3", {}, name || "others"),
            h(
                "div",
                { class: "tiles" },
                devices.map((device) => tile(plant, device)),
            ),
        ),
    );
}

/** Renders all devices. `view` has the filter `text`, the `opened` groups and `redraw()`. `filter` is the search input. */
export function devicesPanel(plant, view, filter) {
    const { devices } = plant;
    if (devices.length <= MAX_CARDS) {
        const columns = CARD_COLUMNS[devices.length];
        const cards = h(
            "section",
            { class: `cards in${columns}`, id: "devices", "aria-label": "Devices" },
            devices.map((device) => card(plant, device)),
        );
        walkable(cards, "a");
        return cards;
    }
    const listing = h("div", { id: "list" }, deviceList(plant, view));
    walkable(listing, "a, summary");
    return h(
        "section",
        { class: "panel", id: "devices" },
        h("div", { class: "title" }, h("h2", {}, "Devices"), filter),
        listing,
    );
}

/** Draws a status square for each device, in list order. Keyboards and screen readers use the list instead. */
export function statusMap(plant) {
    const small = plant.devices.length > MAX_TILES;
    return h(
        "div",
        { class: `map${small ? " small" : ""}`, "aria-hidden": "true" },
        [...plant.groups].map(([name, devices]) =>
            h(
                "div",
                {},
                h("h3", {}, name),
                h(
                    "div",
                    {},
                    devices.map((device) =>
                        h("a", {
                            class: `${plant.status(device)}${plant.hasAlarm(device) ? " raised" : ""}`,
                            href: deviceLink(device.name),
                            title: `${device.name}: ${statusLabel(device, plant.status(device))}`,
                            tabindex: -1,
                        }),
                    ),
                ),
            ),
        ),
    );
}
