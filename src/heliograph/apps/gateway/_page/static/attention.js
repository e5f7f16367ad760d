// SPDX-License-Identifier: Apache-2.0
// The "Needs attention" list, most urgent first, with a troubleshooting hint for each entry.

import { sparkline } from "./sparkline.js";
import { h, prose, walkable } from "./dom.js";
import { plural, unit } from "./format.js";
import { deviceLink, shortAddress, isImplausible } from "./plant.js";
import { formatTime, formatCount, formatExact, label, formatWithUnit, isDiscrete } from "./value_format.js";

// The number of entries shown before the list is expanded.
const COLLAPSED_ENTRIES = 6;
// Below this utilization, a line isn't the cause of late polls.
const MIN_SLOW_UTILIZATION = 0.5;

function alarmEntry(plant, alarm) {
    const { side, limit, hysteresis = 0 } = alarm;
    const device = plant.devicesByName.get(alarm.device);
    const value = device?.values.find((candidate) => candidate.name === alarm.value);
    const isBeyond = (number, threshold) => (side === "above" ? number > threshold : number < threshold);
    const withUnit = (number) => `${formatExact(number, alarm.unit)} ${unit(alarm.unit)}`.trim();
    const clearsAt = side === "above" ? limit - hysteresis : limit + hysteresis;
    // Another gateway's report of the value may be older than the alarm, which then supplies the reading.
    const holdsAlarm = typeof value?.value === "number" && isBeyond(value.value, clearsAt);
    const reading = holdsAlarm ? value.value : alarm.now;
    // Enums, flags and booleans arrive as labels, which only their gateway can compare with a limit.
    const isLabel = value?.alarm && isDiscrete(value);
    const isCurrent = (holdsAlarm || isLabel) && plant.isCurrent(device, value);
    let hint = `${isBeyond(reading, limit) ? "" : "went "}${side} its limit of ${withUnit(limit)}`;
    if (hysteresis) hint += `; clears at ${withUnit(clearsAt)}`;
    let text = isLabel ? formatWithUnit(value) : withUnit(reading);
    if (isLabel && (value.coded || typeof value.value === "boolean")) hint = "configured as an alarm state";
    else if (alarm.coded) {
        text = "in an alarm state";
        hint = `its code was ${alarm.now}, and its current state is unknown`;
    }
    return {
        key: `alarm ${alarm.device} ${alarm.value} ${side}`,
        chip: ["warn", "alarm"],
        to: deviceLink(alarm.device),
        value,
        since: alarm.since,
        what: `${alarm.device}: ${value ? label(value) : alarm.value} ${isCurrent ? "is" : "was"} ${text}`,
        hint,
    };
}

const alarmEntries = (plant) => plant.alarms.map((alarm) => alarmEntry(plant, alarm));

function unresponsiveLineEntry(line, unresponsive, deviceCount) {
    const shared = line.includes("/dev/")
        ? "the serial adapter, its cable and the baud rate"
        : "the converter at this address, its power and its network cable";
    return {
        key: `line ${line}`,
        chip: ["bad", "no response"],
        to: deviceLink(unresponsive[0].name),
        since: Math.max(...unresponsive.map((device) => device.since)),
        what: `None of the ${deviceCount} devices behind ${shortAddress(line)} is responding`,
        hint: `${unresponsive[0].failure}. Check what they share: ${shared}.`,
    };
}

function unresponsiveDeviceEntry(device, respondingCount, isOnlyDevice) {
    const advice = respondingCount
        ? `${plural(respondingCount, "other device")} on the same line ${respondingCount === 1 ? "is" : "are"} responding, so check this device's power, cable and unit ID (${device.unit}).`
        : `${isOnlyDevice ? `It is the only device at ${shortAddress(device.line)}` : "No other device on the same line is known to be responding"}. Check its power, cable and address.`;
    return {
        key: `device ${device.name}`,
        chip: ["bad", "no response"],
        to: deviceLink(device.name),
        since: device.since,
        what: `${device.name} is not responding`,
        hint: `${device.failure}. ${advice}`,
    };
}

function unresponsiveEntries(plant) {
    const lines = Map.groupBy(plant.devices, (device) => device.line);
    const entries = [...lines].flatMap(([line, devices]) => {
        const unresponsive = devices.filter((device) => device.state === "failing" && !device.refused);
        const respondingCount = devices.filter((device) => device.state === "ok" || device.refused).length;
        const allStatesKnown = devices.every((device) => device.state !== "elsewhere" && device.state !== "starting");
        if (unresponsive.length > 1 && !respondingCount && allStatesKnown)
            return [unresponsiveLineEntry(line, unresponsive, devices.length)];
        return unresponsive.map((device) => unresponsiveDeviceEntry(device, respondingCount, devices.length === 1));
    });
    return entries.sort((a, b) => a.key.startsWith("device") - b.key.startsWith("device"));
}

function rejectionEntries(plant) {
    // Exception codes 1 to 3 (illegal function, address or value) mean that the request doesn't match the device.
    const advice = (device) =>
        device.refused <= 3
            ? `compare ${device.schema} and unit ID ${device.unit} with the device's manual`
            : "check the device's display and error log";
    return plant.devices
        .filter((device) => device.state === "failing" && device.refused)
        .map((device) => ({
            key: `device ${device.name}`,
            chip: ["bad", device.refused === "invalid" ? "invalid" : "exception"],
            to: deviceLink(device.name),
            since: device.since,
            what: `${device.name} ${device.refused === "invalid" ? "sends invalid responses" : "rejects read requests"}`,
            hint:
                device.refused === "invalid"
                    ? device.failure
                    : `${device.failure}. The connection works, so ${advice(device)}.`,
        }));
}

function formatNameList(names) {
    if (!names.length) return "";
    return `: ${names.slice(0, COLLAPSED_ENTRIES).join(", ")}${names.length > COLLAPSED_ENTRIES ? ` and ${names.length - COLLAPSED_ENTRIES} more` : ""}`;
}

function downGatewayEntries(plant) {
    function hint({ took = [] }) {
        const unassigned = took.filter((name) => plant.devicesByName.has(name) && !plant.devicesByName.get(name).by);
        if (unassigned.length) return `Devices that no other gateway has taken over${formatNameList(unassigned)}.`;
        return took.length
            ? `Other gateways took over its devices${formatNameList(took)}.`
            : "It was not polling any devices.";
    }
    return plant.gateways
        .filter((gateway) => gateway.state === "gone")
        .map((gateway) => ({
            key: `gateway ${gateway.name}`,
            chip: ["bad", "down"],
            to: "#devices",
            since: gateway.since,
            what: `Gateway ${plant.shortName(gateway.name)} is down`,
            hint: hint(gateway),
        }));
}

function problemEntries(plant) {
    return plant.problems.map((problem) => ({
        key: `problem ${problem.gateway} ${problem.part} ${problem.about}`,
        chip: ["warn", "problem"],
        to: "#",
        since: problem.since,
        what: `${plant.gatewayPhrase(problem) && `${plant.shortName(problem.gateway)}: `}${problem.about || problem.part}`,
        hint: problem.failure,
    }));
}

function omittedProblemEntries(plant) {
    return plant.gateways.flatMap(({ name, problems: total = 0 }) => {
        const shown = plant.problems.filter((problem) => problem.gateway === name).length;
        if (total <= shown) return [];
        return {
            key: `problems ${name}`,
            chip: ["warn", "problem"],
            to: "#",
            what: `${plant.shortName(name)}: ${plural(total - shown, "more problem")} not shown`,
            hint: `It only reports its first ${shown} to other gateways. See its log for the rest.`,
        };
    });
}

function slowLineEntries(plant) {
    // An unresponsive device's timeouts slow down its line, but that device already has its own entry.
    const linesWithTimeouts = new Set(
        plant.devices.filter((device) => device.state === "failing" && !device.refused).map((device) => device.line),
    );
    const lateLines = plant.lines.filter((line) => line.problem && !linesWithTimeouts.has(line.address));
    const idleLines = lateLines.filter(
        (line) => line.busy < MIN_SLOW_UTILIZATION && !line.problem.includes("timeouts"),
    );
    const entries = lateLines
        .filter((line) => !idleLines.includes(line))
        .map((line) => ({
            key: `slow ${line.address}`,
            what: `${shortAddress(line.address)} is too slow for its ${line.devices === 1 ? "device" : plural(line.devices, "device")}`,
            hint: `${line.problem.replace(/(?<=\d)%/, " %")}.`,
        }));
    const hint =
        "The gateway's own requests do not explain this. If it persists, check the machine's load and the gateway's Modbus clients.";
    if (idleLines.length)
        entries.push({ key: "late", what: `Polls were skipped on ${plural(idleLines.length, "connection")}`, hint });
    return entries.map((entry) => ({ ...entry, chip: ["warn", "slow"], to: "#lines" }));
}

function backlogEntries(plant) {
    return plant.sending
        .filter((destination) => destination.away)
        .map((destination) => ({
            key: `away ${destination.gateway} ${destination.to} ${destination.address}`,
            chip: ["warn", "backlog"],
            to: "#sending",
            since: destination.away,
            what: `The ${destinationName(destination)}${plant.gatewayPhrase(destination)} is unavailable`,
            hint: [
                destination.error && `${destination.error}.`,
                destination.waiting && describeBacklog(destination),
                describeLosses(destination),
            ]
                .filter(Boolean)
                .join(" "),
        }));
}

/** A destination's kind, for use in the middle of a sentence. */
export const destinationName = (destination) =>
    destination.to.replace(/^[A-Z](?=[a-z])/, (letter) => letter.toLowerCase());

/** Formats a count with the destination's noun: readings for a broker, items for a collector. */
export const formatItemCount = ({ noun }, number, singular, pluralForm) =>
    `${formatCount(number)} ${number === 1 ? `${noun} ${singular}` : `${noun}s ${pluralForm}`}`;

/** Describes a destination's backlog. */
export function describeBacklog(destination) {
    const { waiting, kept, unkept, earlier, lost, room, away } = destination;
    const prefix = earlier ? "At least " : "";
    if (!away && !unkept) return `${prefix}${formatItemCount(destination, waiting, "is", "are")} being sent.`;
    const queued = prefix + formatItemCount(destination, waiting, "is queued", "are queued");
    if (kept === false)
        return `${queued} in memory, which only holds the most recent. Enable \`disk_buffer\` to buffer them on disk.`;
    if (unkept) return `${queued}, and some may be lost: ${unkept}.`;
    return `${queued} on disk${room ? `, with capacity for ${room} at this rate` : ""}.${lost || earlier ? "" : " Nothing has been lost."}`;
}

/** Describes the data that was lost for a destination, or returns "". */
export const describeLosses = (destination) =>
    destination.lost
        ? `${destination.lost_more ? "At least " : ""}${formatItemCount(destination, destination.lost, `for the ${destinationName(destination)} was`, `for the ${destinationName(destination)} were`)} lost.`
        : "";

function missingValueEntries(plant) {
    return plant.devices.flatMap(({ name, state, values }) => {
        const missing = values.filter((value) => value.missing);
        if (state !== "ok" || !missing.length) return [];
        const [first] = missing;
        return {
            key: `missing ${name}`,
            chip: ["plain", "no value"],
            to: deviceLink(name),
            since: Math.min(...missing.map((value) => value.since)),
            what:
                missing.length === 1
                    ? `${name} has no value for ${label(first)}`
                    : `${name} is missing ${missing.length} values${formatNameList(missing.map(label))}`,
            hint: `${missing.length === 1 ? "" : `${label(first)}: `}${first.missing}${missing.length < values.length ? "; its other values are available" : ""}`,
        };
    });
}

function implausibleEntries(plant) {
    return plant.devices.filter(isImplausible).map(({ name, doubt, doubted, doubted_since }) => ({
        key: `doubt ${name}`,
        chip: ["warn", "implausible"],
        to: deviceLink(name),
        since: doubted_since,
        what: `${name} reports ${doubted === 1 ? "an implausible value" : `${doubted} implausible values`}`,
        hint: doubt,
    }));
}

function outlierEntries(plant) {
    return plant.outliers.map(({ device, typical, peerCount }) => {
        const [value] = device.values;
        return {
            key: `odd ${device.name}`,
            chip: ["plain", "outlier"],
            to: deviceLink(device.name),
            value,
            what: `${device.name} reports ${formatWithUnit(value)} ${label(value)}`,
            hint: `${peerCount} similar devices in its group report about ${formatWithUnit(value, typical)}`,
        };
    });
}

/** Returns all entries that need attention. */
export function attentionEntries(plant) {
    return [
        alarmEntries,
        unresponsiveEntries,
        rejectionEntries,
        downGatewayEntries,
        problemEntries,
        omittedProblemEntries,
        slowLineEntries,
        backlogEntries,
        implausibleEntries,
        missingValueEntries,
        outlierEntries,
    ].flatMap((collect) => collect(plant));
}

function entryRow(entry, now) {
    const [color, chipText] = entry.chip;
    return h(
        "a",
        { class: "need", href: entry.to, "data-key": entry.key },
        h("span", {}, h("span", { class: `chip ${color}` }, chipText)),
        h("span", { class: "what" }, entry.what, h("span", { class: "hint" }, prose(entry.hint))),
        h("span", { class: "gap" }, entry.value && sparkline(entry.value)),
        h("span", { class: "num" }, entry.since ? `since ${formatTime(entry.since, now)}` : ""),
    );
}

/** Renders the list. `expandButton` creates the button that expands it, and `asOf` dates outdated entries. */
export function attentionPanel(entries, now, { expanded, expandButton, asOf }) {
    if (!entries.length) return null;
    const showsAll = expanded || entries.length <= COLLAPSED_ENTRIES + 1;
    const rows = h(
        "div",
        { class: "rows" },
        entries.slice(0, showsAll ? Infinity : COLLAPSED_ENTRIES).map((entry) => entryRow(entry, now)),
    );
    walkable(rows, "a");
    return h(
        "section",
        { class: "panel", id: "needs" },
        h(
            "div",
            { class: "title" },
            h("h2", {}, asOf ? `Needed attention as of ${formatTime(asOf, now)}` : "Needs attention"),
            !showsAll && h("p", {}, expandButton(`Show all ${entries.length}`)),
        ),
        rows,
    );
}
