// SPDX-License-Identifier: Apache-2.0
// The gateway's web page: device status, values, problems, clients and writes.
// The page is rendered from the latest state, and only the DOM nodes that differ are updated.

import { stateFetcher } from "./state.js";
import { devicePage } from "./device.js";
import { MAX_CARDS, colour, devicesPanel, map } from "./devices.js";
import { at, h, say } from "./dom.js";
import { plural } from "./format.js";
import { counted, losses, needs, needsPanel, target, waits } from "./needs.js";
import { Plant, isImplausible } from "./plant.js";
import { poll } from "./poll.js";
import { renewChildren } from "./patch.js";
import { clientsPanel, linesPanel, sendingPanel, writesPanel } from "./traffic.js";
import { clock, count } from "./words.js";

// The user's filters and expanded sections.
const view = { text: "", valueText: "", opened: new Set(), all: false, redraw: draw };
let plant = null;
// The demo's banner. Its first and last messages arrive without a plant, because no gateway is running then.
let story = null;
// The demo is polled more often, because it changes quickly and its result is only served briefly.
const DEMO_POLL_INTERVAL_MS = 1000;
let demoTimer = 0;
// When a request counts as slow, and when as failed. Without a timeout, an unplugged cable would go unnoticed for long.
const SLOW_RESPONSE_MS = 1000;
const RESPONSE_TIMEOUT_MS = 8000;
const timers = [];
const isLost = () => document.body.className === "lost";
const ask = stateFetcher();

const chosen = () => new URLSearchParams(location.hash.slice(1)).get("device");

/** A search input that edits `view[key]`. */
function filter(key, label, placeholder) {
  function choose(event) {
    view[key] = event.target.value;
    draw();
  }
  return h("input", { id: "find", "data-key": key, type: "search", value: view[key], placeholder, "aria-label": label, autocomplete: "off", oninput: choose });
}

/** The button that expands the "Needs attention" list. */
function more(text) {
  function choose() {
    view.all = true;
    draw();
    at("needs").querySelector(".rows a").focus();
  }
  return h("button", { type: "button", class: "plain link", id: "more", onclick: choose }, text);
}

function deviceSummary() {
  const all = plant.devices.length;
  const devices = plural(all, "device");
  const [good, failing, silent] = ["ok", "failing", "silent"].map((state) => plant.count(state));
  const unknown = all - good - failing - silent;
  const [one, several] = plant.devices.some((each) => each.refused) ? ["returns no values", "return no values"] : ["is not responding", "are not responding"];
  if (unknown === all) return plant.count("starting") || !plant.mute.length ? `Reading ${devices} for the first time` : `No data for ${devices}`;
  if (failing) return [h("b", { class: "bad" }, count(failing)), ` of ${devices} ${failing === 1 ? one : several}${unknown ? `, ${count(unknown)} unknown` : ""}`];
  if (good === all) return all === 1 ? `${devices} is responding` : [h("b", { class: plant.devices.some(isImplausible) ? null : "good" }, `All ${count(all)}`), " devices are responding"];
  const others = [silent && `, ${count(silent)} ${silent === 1 ? "is" : "are"} asleep`, unknown && `, ${count(unknown)} unknown`];
  return [h("b", { class: "good" }, count(good)), ` of ${devices} ${good === 1 ? "is responding" : "are responding"}`, others.filter(Boolean)];
}

/** Returns one destination of each kind, with its counts summed over all gateways. */
function targets(sending) {
  return [...Map.groupBy(sending, (each) => each.to).values()].map((all) => {
    const sum = (key) => all.reduce((total, each) => total + (each[key] ?? 0), 0);
    return { ...all[0], waiting: sum("waiting"), lost: sum("lost"), earlier: sum("earlier"), lost_more: sum("lost_more") };
  });
}

function delivery() {
  const { sending } = plant;
  const waiting = (each) => `${each.earlier ? "At least " : ""}${counted(each, each.waiting, "is queued", "are queued")} for the ${target(each)}.`;
  const away = targets(sending.filter((each) => each.away));
  if (away.length) return away.map((each) => (each.waiting ? waiting(each) : `The ${target(each)} is unavailable.`)).join(" ");
  const late = targets(sending.filter((each) => each.kept && each.waiting));
  if (late.length) return late.map(waits).join(" ");
  // Only report success if every gateway has reported and has delivered something.
  const all = plant.gateways.every((each) => each.state !== "mute" && (each.state === "gone" || sending.some((row) => row.gateway === each.name)));
  if (!all || !sending.every((each) => each.sent && !each.lost && !each.earlier)) return "";
  return `All values${plant.gateways.some((each) => each.state === "gone") ? " of the running gateways" : ""} have been delivered.`;
}

function gateways() {
  if (plant.gateways.length < 2) return null;
  const all = plant.gateways.map((each) =>
    h(
      "span",
      { class: each.state === "gone" ? "gone" : "quiet" },
      h("span", { class: `by ${colour(plant, each.name)}`, title: each.name }, plant.short(each.name)),
      each.state === "gone" ? ` down since ${clock(each.since, plant.now)}` : ` polls ${plural(plant.devices.filter((device) => device.by === each.name).length, "device")}`,
      each.state === "mute" && ", but is not reporting",
    ),
  );
  return h("p", { class: "gateways" }, all);
}

function verdict() {
  const alarms = plant.alarms.length;
  const implausible = plant.devices.filter(isImplausible).length;
  const few = plant.devices.length <= MAX_CARDS;
  const words = [alarms ? "" : "No alarms.", delivery(), ...targets(plant.sending).map(losses)].filter(Boolean).join(" ");
  return h(
    "section",
    { class: `verdict${few ? " few" : " panel"}`, id: "verdict", "aria-label": "Plant status" },
    h(
      "div",
      {},
      h(
        "h1",
        { class: "big" },
        alarms > 0 && h("span", {}, h("b", { class: "warn" }, count(alarms)), alarms === 1 ? " alarm" : " alarms"),
        implausible > 0 && h("span", {}, h("b", { class: "warn" }, count(implausible)), `${implausible === 1 ? " device reports" : " devices report"} implausible values`),
        h("span", {}, deviceSummary()),
      ),
      h("p", { class: "under" }, words),
      gateways(),
    ),
    !few && map(plant),
  );
}

function overview() {
  return [
    verdict(),
    needsPanel(needs(plant), plant.now, { all: view.all, more }),
    devicesPanel(plant, view, filter("text", "Filter devices", "name, group, address, no response")),
    h("div", { class: "below", id: "below" }, h("div", {}, linesPanel(plant), sendingPanel(plant)), h("div", {}, clientsPanel(plant), writesPanel(plant))),
  ];
}

function empty() {
  return h(
    "section",
    { class: "panel first", id: "empty" },
    h("h1", {}, "No devices yet"),
    h("p", {}, "The gateway is running, but no devices are configured."),
    h("h2", {}, "Detect the device at an address and generate a configuration:"),
    h("pre", {}, "heliograph gateway init 192.168.1.31:502"),
    h("h2", {}, "No device at hand? Simulate one:"),
    h("pre", {}, "heliograph modbus serve --schema boiler.yaml --set 'flow_temp=sine(65, 15, 60)'"),
  );
}

function gone(name) {
  return [
    h("p", { id: "crumbs" }, h("a", { class: "button", href: "#", id: "back" }, "‹ All devices")),
    h("section", { class: "panel first", id: "gone" }, h("h1", {}, name), h("p", {}, "No device with this name is configured.")),
  ];
}

function lost() {
  return h("p", { class: "panel", id: "lost" }, `The gateway is not responding. Showing data from ${clock(plant.heard, Date.now())}.`);
}

function parts() {
  const name = chosen();
  if (name !== null) return plant.named.has(name) ? devicePage(plant, plant.device(name), view.valueText, filter("valueText", "Filter values", "name or unit")) : gone(name);
  return plant.devices.length ? overview() : [empty()];
}

function title() {
  if (document.hidden) return plant.name; // a hidden page doesn't poll, so counts would go stale
  if (isLost()) return `no response · ${plant.name}`;
  const silent = plant.count("failing");
  const alarms = plant.alarms.length;
  const implausible = plant.devices.filter(isImplausible).length;
  return chosen() ?? [silent && `${silent} without values`, alarms && plural(alarms, "alarm"), implausible && `${implausible} implausible`, plant.name].filter(Boolean).join(" · ");
}

function draw() {
  if (plant === null) return;
  renewChildren(at("main"), [isLost() && lost(), parts()].flat(Infinity).filter(Boolean));
  document.title = title();
  say(at("plant"), plant.short(plant.name));
  say(at("open-to"), plant.open_to ? `Open to ${plant.open_to}.` : "");
  say(at("about"), `${plant.gateway}, heliograph ${plant.version}, since ${clock(plant.since, plant.now)}`);
}

async function turn() {
  if (!timers.length) timers.push(setTimeout(() => isLost() || show("waiting"), SLOW_RESPONSE_MS), setTimeout(() => show("lost"), RESPONSE_TIMEOUT_MS));
  const state = await ask(chosen());
  story = state.story;
  if (state.devices) plant = new Plant(state);
  return { found: state.devices ? "live" : "waiting" };
}

function show(found, error) {
  const state = story?.ended ? "ended" : found;
  at("story").hidden = !story;
  say(at("told"), story?.text ?? "");
  at("done").value = story?.done ?? 0;
  say(at("state"), state !== "lost" ? state : plant ? `no response since ${clock(plant.heard, Date.now())}, retrying` : "no response, retrying");
  at("state").title = error?.message ?? "";
  at("state").className = `state ${state}`;
  document.body.className = state;
}

/** Navigates to the section or device in the URL fragment. */
function go() {
  view.valueText = "";
  if (chosen() !== null && at("find")) at("find").value = "";
  draw();
  const name = chosen();
  if (name !== null) {
    if (plant?.whole?.name !== name) again();
    scrollTo(0, 0);
    at("subject")?.focus({ preventScroll: true });
  } else if (location.hash.length > 1) at(location.hash.slice(1))?.scrollIntoView();
}

at("skip").addEventListener("click", (event) => {
  event.preventDefault();
  (at("needs") ?? at("main")).querySelector("a, summary")?.focus();
});
addEventListener("hashchange", go);
addEventListener("keydown", (event) => {
  if (event.ctrlKey || event.metaKey || event.altKey) return;
  if (event.target.matches("input")) {
    if (event.key === "Escape") event.target.blur();
    return;
  }
  const found = at({ "/": "find", Escape: "back" }[event.key] ?? "");
  if (!found) return;
  event.preventDefault();
  if (found.id === "find") found.focus();
  else found.click();
});

// Keep the displayed ages counting while the gateway is not responding.
setInterval(() => ["waiting", "lost"].includes(document.body.className) && !document.hidden && draw(), 1000);
// Only update the title. This event also fires when the user leaves the page, and rendering would delay the next one.
document.addEventListener("visibilitychange", () => plant && (document.title = title()));

const again = poll(turn, ({ found = "lost", error }) => {
  show(found, error);
  for (const each of [...timers.splice(0), demoTimer]) clearTimeout(each);
  if (story && !story.ended && !error) demoTimer = setTimeout(again, DEMO_POLL_INTERVAL_MS);
  if (plant && !at("main").hasChildNodes()) go();
  else if (!story?.ended) draw();
});
