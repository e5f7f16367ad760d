// SPDX-License-Identifier: Apache-2.0
// The "Needs attention" list, most urgent first, with a troubleshooting hint for each entry.

import { curve } from "./curve.js";
import { h, prose, walkable } from "./dom.js";
import { plural, unit } from "./format.js";
import { address, host, isImplausible } from "./plant.js";
import { clock, count, exact, label, measured, shown } from "./words.js";

// The number of entries shown before the list is expanded.
const COLLAPSED_ENTRIES = 6;
// Below this utilization, a line isn't the cause of late polls.
const MIN_SLOW_UTILIZATION = 0.5;

function alarms(plant) {
  return plant.alarms.map((alarm) => {
    const value = plant.named.get(alarm.device)?.values.find((each) => each.name === alarm.value);
    // The alarm carries the value that raised it. Another gateway's report of the current value may be older.
    const beyond = typeof value?.value === "number" && (alarm.side === "above" ? value.value > alarm.limit : value.value < alarm.limit);
    // Enums, flags and booleans arrive as labels, which only their gateway can compare with a limit.
    const worded = value?.alarm && ["string", "boolean"].includes(typeof value.value);
    const present = (beyond || worded) && !value.missing && plant.named.get(alarm.device).state === "ok";
    const limit = `${exact(alarm.limit)} ${unit(alarm.unit)}`.trim();
    return {
      key: `alarm ${alarm.device} ${alarm.value} ${alarm.side}`,
      chip: ["warn", "alarm"],
      to: address(alarm.device),
      value,
      since: alarm.since,
      what: `${alarm.device}: ${alarm.value} ${present ? "is" : "was"} ${worded ? shown(value) : exact(beyond ? value.value : alarm.now)} ${unit(alarm.unit)}`,
      hint: `${alarm.side} its limit of ${limit}`,
    };
  });
}

function silentLine(line, silent, behind) {
  const shared = line.includes("/dev/") ? "the serial adapter, its cable and the baud rate" : "the converter at this address, its power and its network cable";
  return {
    key: `line ${line}`,
    chip: ["bad", "no response"],
    to: address(silent[0].name),
    since: Math.max(...silent.map((each) => each.since)),
    what: `None of the ${behind} devices behind ${host(line)} is responding`,
    hint: `${silent[0].failure}. Check what they share: ${shared}.`,
  };
}

function silentDevice(device, others, alone) {
  const place = others
    ? `${plural(others, "other device")} on the same line ${others === 1 ? "is" : "are"} responding, so check this device's power, cable and unit ID (${device.unit}).`
    : `${alone ? "It is the only device at this address" : "No other device on the same line is known to be responding"}. Check its power, cable and address.`;
  return {
    key: `device ${device.name}`,
    chip: ["bad", "no response"],
    to: address(device.name),
    since: device.since,
    what: `${device.name} is not responding`,
    hint: `${device.failure}. ${place}`,
  };
}

function silences(plant) {
  const lines = Map.groupBy(plant.devices, (each) => each.line);
  const found = [...lines].flatMap(([line, behind]) => {
    const silent = behind.filter((each) => each.state === "failing" && !each.refused);
    const answering = behind.filter((each) => each.state === "ok" || each.refused).length;
    const known = behind.every((each) => each.state !== "elsewhere" && each.state !== "starting");
    if (silent.length > 1 && !answering && known) return [silentLine(line, silent, behind.length)];
    return silent.map((each) => silentDevice(each, answering, behind.length === 1));
  });
  return found.sort((a, b) => a.key.startsWith("device") - b.key.startsWith("device"));
}

function refusals(plant) {
  // Exception codes 1 to 3 (illegal function, address or value) mean that the request doesn't match the device.
  const place = (device) => (device.refused <= 3 ? `compare ${device.schema} and unit ID ${device.unit} with the device's manual` : "check the device's display and error log");
  return plant.devices
    .filter((each) => each.state === "failing" && each.refused)
    .map((each) => ({
      key: `device ${each.name}`,
      chip: ["bad", each.refused === "invalid" ? "invalid" : "exception"],
      to: address(each.name),
      since: each.since,
      what: `${each.name} ${each.refused === "invalid" ? "sends invalid responses" : "rejects read requests"}`,
      hint: each.refused === "invalid" ? each.failure : `${each.failure}. The connection works, so ${place(each)}.`,
    }));
}

function listed(names) {
  if (!names.length) return "";
  return `: ${names.slice(0, COLLAPSED_ENTRIES).join(", ")}${names.length > COLLAPSED_ENTRIES ? ` and ${names.length - COLLAPSED_ENTRIES} more` : ""}`;
}

function goneGateways(plant) {
  function hint({ took = [] }) {
    const left = took.filter((name) => plant.named.has(name) && !plant.named.get(name).by);
    if (left.length) return `Devices that no other gateway has taken over${listed(left)}.`;
    return took.length ? `Other gateways took over its devices${listed(took)}.` : "It was not polling any devices.";
  }
  return plant.gateways
    .filter((each) => each.state === "gone")
    .map((each) => ({
      key: `gateway ${each.name}`,
      chip: ["bad", "down"],
      to: "#devices",
      since: each.since,
      what: `Gateway ${plant.short(each.name)} is down`,
      hint: hint(each),
    }));
}

function problems(plant) {
  return plant.problems.map((each) => ({
    key: `problem ${each.gateway} ${each.part} ${each.about}`,
    chip: ["warn", "problem"],
    to: "#",
    since: each.since,
    what: `${plant.whose(each) && `${plant.short(each.gateway)}: `}${each.about || each.part}`,
    hint: each.failure,
  }));
}

function slowLines(plant) {
  // An unresponsive device's timeouts slow down its line, but that device already has its own entry.
  const waiting = new Set(plant.devices.filter((each) => each.state === "failing" && !each.refused).map((each) => each.line));
  const late = plant.lines.filter((each) => each.problem && !waiting.has(each.address));
  const idle = late.filter((each) => each.busy < MIN_SLOW_UTILIZATION && !each.problem.includes("timeouts"));
  const found = late
    .filter((each) => !idle.includes(each))
    .map((each) => ({
      key: `slow ${each.address}`,
      what: `${host(each.address)} is too slow for its ${each.devices === 1 ? "device" : plural(each.devices, "device")}`,
      hint: `${each.problem.replace(/(?<=\d)%/, " %")}.`,
    }));
  const hint = "The gateway's own requests do not explain this. If it persists, check the machine's load and the gateway's Modbus clients.";
  if (idle.length) found.push({ key: "late", what: `Polls were skipped on ${plural(idle.length, "connection")}`, hint });
  return found.map((each) => ({ ...each, chip: ["warn", "slow"], to: "#lines" }));
}

function waitingValues(plant) {
  return plant.sending
    .filter((each) => each.away)
    .map((each) => ({
      key: `away ${each.gateway} ${each.to} ${each.address}`,
      chip: ["warn", "backlog"],
      to: "#sending",
      since: each.away,
      what: `The ${target(each)}${plant.whose(each)} is unavailable`,
      hint: [each.error && `${each.error}.`, each.waiting && waits(each), losses(each)].filter(Boolean).join(" "),
    }));
}

/** A destination's kind, for use in the middle of a sentence. */
export const target = (each) => each.to.replace(/^[A-Z](?=[a-z])/, (letter) => letter.toLowerCase());

/** Formats a count with the destination's noun: readings for a broker, items for a collector. */
export const counted = ({ noun }, number, one, several) => `${count(number)} ${number === 1 ? `${noun} ${one}` : `${noun}s ${several}`}`;

/** Describes a destination's backlog. */
export function waits(each) {
  const { waiting, kept, unkept, earlier, lost, room, away } = each;
  const least = earlier ? "At least " : "";
  if (!away && !unkept) return `${least}${counted(each, waiting, "is", "are")} being sent.`;
  const all = least + counted(each, waiting, "is queued", "are queued");
  if (kept === false) return `${all} in memory, which only holds the most recent. Enable \`disk_buffer\` to buffer them on disk.`;
  if (unkept) return `${all}, and some may be lost: ${unkept}.`;
  return `${all} on disk${room ? `, with capacity for ${room}` : ""}.${lost || earlier ? "" : " Nothing has been lost."}`;
}

/** Describes the data that was lost for a destination, or returns "". */
export const losses = (each) => (each.lost ? `${each.lost_more ? "At least " : ""}${counted(each, each.lost, `for the ${target(each)} was`, `for the ${target(each)} were`)} lost.` : "");

function missingValues(plant) {
  return plant.devices.flatMap(({ name, state, values }) => {
    const missing = values.filter((each) => each.missing);
    if (state !== "ok" || !missing.length) return [];
    const [first] = missing;
    return {
      key: `missing ${name}`,
      chip: ["plain", "no value"],
      to: address(name),
      since: Math.min(...missing.map((each) => each.since)),
      what: missing.length === 1 ? `${name} has no value for ${first.name}` : `${name} is missing ${missing.length} values${listed(missing.map((each) => each.name))}`,
      hint: `${missing.length === 1 ? "" : `${first.name}: `}${first.missing}${missing.length < values.length ? "; its other values are available" : ""}`,
    };
  });
}

function doubts(plant) {
  return plant.devices
    .filter(isImplausible)
    .map(({ name, doubt, doubted, doubted_since }) => ({
      key: `doubt ${name}`,
      chip: ["warn", "implausible"],
      to: address(name),
      since: doubted_since,
      what: `${name} reports ${doubted === 1 ? "an implausible value" : `${doubted} implausible values`}`,
      hint: doubt,
    }));
}

function odd(plant) {
  return plant.odd().map(({ device, usual, others }) => {
    const [value] = device.values;
    return {
      key: `odd ${device.name}`,
      chip: ["plain", "outlier"],
      to: address(device.name),
      value,
      what: `${device.name} reports ${measured(value)} ${label(value)}`,
      hint: `${others} similar devices in its group report about ${measured(value, usual)}`,
    };
  });
}

/** Returns all entries that need attention. */
export function needs(plant) {
  return [alarms, silences, refusals, goneGateways, problems, slowLines, waitingValues, doubts, missingValues, odd].flatMap((each) => each(plant));
}

function row(each, now) {
  const [colour, word] = each.chip;
  return h(
    "a",
    { class: `need${word === "alarm" ? " alarm" : ""}`, href: each.to, "data-key": each.key },
    h("span", {}, h("span", { class: `chip ${colour}` }, word)),
    h("span", { class: "what" }, each.what, h("span", { class: "hint" }, prose(each.hint))),
    h("span", { class: "gap" }, each.value && curve(each.value)),
    h("span", { class: "num" }, each.since ? `since ${clock(each.since, now)}` : ""),
  );
}

/** Renders the list. `more` creates the button that expands it. */
export function needsPanel(found, now, { all, more }) {
  if (!found.length) return null;
  const whole = all || found.length <= COLLAPSED_ENTRIES + 1;
  const rows = h("div", { class: "rows" }, found.slice(0, whole ? Infinity : COLLAPSED_ENTRIES).map((each) => row(each, now)));
  walkable(rows, "a");
  return h(
    "section",
    { class: "panel", id: "needs" },
    h("div", { class: "title" }, h("h2", {}, "Needs attention"), !whole && h("p", {}, more(`Show all ${found.length}`))),
    rows,
  );
}
