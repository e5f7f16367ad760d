// SPDX-License-Identifier: Apache-2.0
// What needs attention, the most urgent first, each with a hint where to look.

import { curve } from "./curve.js";
import { h, prose, walkable } from "./dom.js";
import { plural, unit } from "./format.js";
import { address, host } from "./plant.js";
import { clock, count, exact, measured, shown } from "./words.js";

// So many are shown at first.
const FIRST = 6;
// A line that is busy for less than this share of the time is not the reason for late readings.
const BUSY = 0.5;

function alarms(plant) {
  return plant.alarms.map((alarm) => {
    const value = plant.named.get(alarm.device)?.values.find((each) => each.name === alarm.value);
    // The alarm has the value that raised it. Another gateway's word on the present one may be older than that.
    const beyond = typeof value?.value === "number" && (alarm.side === "above" ? value.value > alarm.limit : value.value < alarm.limit);
    // States, bits and switches come in words, which only their gateway can compare with a limit.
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
  const shared = line.includes("/dev/") ? "the adapter at this port, its cable, the baud rate" : "the converter at this address, its power, its network cable";
  return {
    key: `line ${line}`,
    chip: ["bad", "no answer"],
    to: address(silent[0].name),
    since: Math.max(...silent.map((each) => each.since)),
    what: `None of the ${behind} devices behind ${host(line)} answers`,
    hint: `${silent[0].failure}. Look at what they share: ${shared}.`,
  };
}

function silentDevice(device, others, alone) {
  const place = others
    ? `${plural(others, "other device")} on the same line ${others === 1 ? "answers" : "answer"}, so look at this one: its power, its unit id ${device.unit}, its cable.`
    : `${alone ? "It is alone at its address" : "No other device on the same line is known to answer now"}: look at its power, its cable and the address.`;
  return {
    key: `device ${device.name}`,
    chip: ["bad", "no answer"],
    to: address(device.name),
    since: device.since,
    what: `${device.name} does not answer`,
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
  // The exception codes 1 to 3 say that the request does not fit the device.
  const place = (device) => (device.refused <= 3 ? `compare ${device.schema} and its unit id ${device.unit} with its manual` : "look at the device itself: its display, its own errors");
  return plant.devices
    .filter((each) => each.state === "failing" && each.refused)
    .map((each) => ({
      key: `device ${each.name}`,
      chip: ["bad", "refuses"],
      to: address(each.name),
      since: each.since,
      what: `${each.name} refuses to be read`,
      hint: `${each.failure}. The connection works, so ${place(each)}.`,
    }));
}

function listed(names) {
  if (!names.length) return "";
  return `: ${names.slice(0, FIRST).join(", ")}${names.length > FIRST ? ` and ${names.length - FIRST} more` : ""}`;
}

function goneGateways(plant) {
  function hint({ took = [] }) {
    const left = took.filter((name) => plant.named.has(name) && !plant.named.get(name).by);
    if (left.length) return `No gateway reads these of its devices now${listed(left)}.`;
    return took.length ? `The others read its devices${listed(took)}.` : "It read no device.";
  }
  return plant.gateways
    .filter((each) => each.state === "gone")
    .map((each) => ({
      key: `gateway ${each.name}`,
      chip: ["bad", "gone"],
      to: "#devices",
      since: each.since,
      what: `Gateway ${plant.short(each.name)} is gone`,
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
  // The time-outs of a silent device make its line slow. That device has its own entry.
  const waiting = new Set(plant.devices.filter((each) => each.state === "failing" && !each.refused).map((each) => each.line));
  const late = plant.lines.filter((each) => each.problem && !waiting.has(each.address));
  const idle = late.filter((each) => each.busy < BUSY);
  const found = late
    .filter((each) => each.busy >= BUSY)
    .map((each) => ({
      key: `slow ${each.address}`,
      what: `${host(each.address)} is too slow for its ${each.devices === 1 ? "device" : plural(each.devices, "device")}`,
      hint: `${each.problem.replace(/(?<=\d)%/, " %")}.`,
    }));
  const hint = "The gateway's own requests do not explain it now. If it stays so, look at the load of its machine, and at who reads through it.";
  if (idle.length) found.push({ key: "late", what: `Readings were left out on ${plural(idle.length, "connection")}`, hint });
  return found.map((each) => ({ ...each, chip: ["warn", "slow"], to: "#lines" }));
}

function waitingValues(plant) {
  return plant.sending
    .filter((each) => each.away)
    .map((each) => ({
      key: `away ${each.gateway} ${each.to} ${each.address}`,
      chip: ["warn", "waiting"],
      to: "#sending",
      since: each.away,
      what: `The ${target(each)}${plant.whose(each)} is away`,
      hint: [each.error && `${each.error}.`, each.waiting && waits(each), losses(each)].filter(Boolean).join(" "),
    }));
}

/** A target's kind within a sentence. */
export const target = (each) => each.to.replace(/^[A-Z](?=[a-z])/, (letter) => letter.toLowerCase());

/** So many of what a target gets: a broker gets readings, and a collector items. */
export const counted = ({ noun }, number, one, several) => `${count(number)} ${number === 1 ? `${noun} ${one}` : `${noun}s ${several}`}`;

/** What has not reached a target yet. */
export function waits(each) {
  const { waiting, kept, unkept, earlier, lost, room, away } = each;
  const least = earlier ? "At least " : "";
  if (!away && !unkept) return `${least}${counted(each, waiting, "is on its", "are on their")} way.`;
  const all = least + counted(each, waiting, "waits", "wait");
  if (kept === false) return `${all} in memory, which keeps the latest. \`keep\` lets them wait on the disk.`;
  if (unkept) return `${all}, and some may get lost: ${unkept}.`;
  return `${all} on the disk${room ? `, which has room for ${room}` : ""}.${lost || earlier ? "" : " Nothing is lost."}`;
}

/** What will never reach a target; nothing if all will. */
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
      what: missing.length === 1 ? `${name} gives no ${first.name}` : `${name} lacks ${missing.length} values${listed(missing.map((each) => each.name))}`,
      hint: `${missing.length === 1 ? "" : `${first.name}: `}${first.missing}${missing.length < values.length ? "; its other values arrive" : ""}`,
    };
  });
}

function doubts(plant) {
  return plant.devices
    .filter((device) => device.doubt)
    .map(({ name, doubt, doubted }) => ({
      key: `doubt ${name}`,
      chip: ["plain", "doubted"],
      to: address(name),
      what: `${name} gives ${doubted === 1 ? "a value" : `${doubted} values`} that cannot be right`,
      hint: doubt,
    }));
}

function odd(plant) {
  return plant.odd().map(({ device, usual, others }) => {
    const [value] = device.values;
    return {
      key: `odd ${device.name}`,
      chip: ["plain", "differs"],
      to: address(device.name),
      value,
      what: `${device.name} gives ${measured(value)} ${value.name}`,
      hint: `${others} devices of its kind beside it give about ${measured(value, usual)}`,
    };
  });
}

/** All that needs attention. */
export function needs(plant) {
  return [alarms, silences, refusals, goneGateways, problems, slowLines, waitingValues, missingValues, doubts, odd].flatMap((each) => each(plant));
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

/** The list; `more` is a button that shows all of it. */
export function needsPanel(found, now, { all, more }) {
  if (!found.length) return null;
  const whole = all || found.length <= FIRST + 1;
  const rows = h("div", { class: "rows" }, found.slice(0, whole ? Infinity : FIRST).map((each) => row(each, now)));
  walkable(rows, "a");
  return h(
    "section",
    { class: "panel", id: "needs" },
    h("div", { class: "title" }, h("h2", {}, "Needs attention"), !whole && h("p", {}, more(`Show all ${found.length}`))),
    rows,
  );
}
