// SPDX-License-Identifier: Apache-2.0
// The page of a gateway: which devices answer, what they measure, what needs attention, and who else reads and writes.
// All of it is drawn from the gateway's latest answer. What is equal to before stays untouched.

import { asking } from "./answers.js";
import { devicePage } from "./device.js";
import { CARDS, colour, devicesPanel, map } from "./devices.js";
import { at, h, say } from "./dom.js";
import { plural } from "./format.js";
import { counted, losses, needs, needsPanel, target, waits } from "./needs.js";
import { Plant } from "./plant.js";
import { poll } from "./poll.js";
import { renewChildren } from "./renew.js";
import { clientsPanel, linesPanel, sendingPanel, writesPanel } from "./traffic.js";
import { clock, count } from "./words.js";

// What the user has chosen.
const view = { text: "", opened: new Set(), all: false, redraw: draw };
let plant = null;
// The demo's strip. Its first and last texts come without a plant, since no gateway runs then.
let story = null;
// Milliseconds: a story goes fast, and its end is served for a moment only.
const STORY_PAUSE = 1000;
let hurry = 0;
// Milliseconds after which a question is late, and after which it counts as unanswered. A pulled cable gives no error for long.
const LATE = 1000;
const OVERDUE = 8000;
const timers = [];
const isLost = () => document.body.className === "lost";
const ask = asking();

const chosen = () => new URLSearchParams(location.hash.slice(1)).get("device");

function filter() {
  function choose(event) {
    view.text = event.target.value;
    draw();
  }
  const words = { placeholder: "name, group, address, no answer", "aria-label": "Show only some devices", autocomplete: "off" };
  return h("input", { id: "find", type: "search", ...words, oninput: choose });
}

/** The button that shows all that needs attention. */
function more(text) {
  function choose() {
    view.all = true;
    draw();
    at("needs").querySelector(".rows a").focus();
  }
  return h("button", { type: "button", class: "plain link", id: "more", onclick: choose }, text);
}

function answering() {
  const all = plant.devices.length;
  const devices = plural(all, "device");
  const [good, failing, silent] = ["ok", "failing", "silent"].map((state) => plant.count(state));
  const unknown = all - good - failing - silent;
  const [one, several] = plant.devices.some((each) => each.refused) ? ["gives no values", "give no values"] : ["does not answer", "do not answer"];
  if (unknown === all) return plant.count("starting") || !plant.mute.length ? `Reading ${devices} for the first time` : `Nothing is known of ${devices}`;
  if (failing) return [h("b", { class: "bad" }, count(failing)), ` of ${devices} ${failing === 1 ? one : several}${unknown ? `, ${count(unknown)} not known yet` : ""}`];
  if (good === all) return all === 1 ? `${devices} answers` : [h("b", { class: "good" }, `All ${count(all)}`), " devices answer"];
  const others = [silent && `, ${count(silent)} ${silent === 1 ? "is" : "are"} asleep`, unknown && `, ${count(unknown)} not known yet`];
  return [h("b", { class: "good" }, count(good)), ` of ${devices} ${good === 1 ? "answers" : "answer"}`, others.filter(Boolean)];
}

/** A target of each kind, with the sums of all gateways. */
function targets(sending) {
  return [...Map.groupBy(sending, (each) => each.to).values()].map((all) => {
    const sum = (key) => all.reduce((total, each) => total + (each[key] ?? 0), 0);
    return { ...all[0], waiting: sum("waiting"), lost: sum("lost"), earlier: sum("earlier"), lost_more: sum("lost_more") };
  });
}

function delivery() {
  const { sending } = plant;
  const waiting = (each) => `${each.earlier ? "At least " : ""}${counted(each, each.waiting, "waits", "wait")} for the ${target(each)}.`;
  const away = targets(sending.filter((each) => each.away));
  if (away.length) return away.map((each) => (each.waiting ? waiting(each) : `The ${target(each)} is away.`)).join(" ");
  const late = targets(sending.filter((each) => each.kept && each.waiting));
  if (late.length) return late.map(waits).join(" ");
  // Good news needs the word of each gateway, and something that has arrived.
  const all = plant.gateways.every((each) => each.state !== "mute" && (each.state === "gone" || sending.some((row) => row.gateway === each.name)));
  if (!all || !sending.every((each) => each.sent && !each.lost && !each.earlier)) return "";
  return `All values${plant.gateways.some((each) => each.state === "gone") ? " of the running gateways" : ""} have arrived where they go.`;
}

function gateways() {
  if (plant.gateways.length < 2) return null;
  const all = plant.gateways.map((each) =>
    h(
      "span",
      { class: each.state === "gone" ? "gone" : "quiet" },
      h("span", { class: `by ${colour(plant, each.name)}`, title: each.name }, plant.short(each.name)),
      each.state === "gone" ? ` gone since ${clock(each.since, plant.now)}` : ` reads ${plural(plant.devices.filter((device) => device.by === each.name).length, "device")}`,
      each.state === "mute" && ", and does not report",
    ),
  );
  return h("p", { class: "gateways" }, all);
}

function verdict() {
  const alarms = plant.alarms.length;
  const few = plant.devices.length <= CARDS;
  const words = [alarms ? "" : "No alarm.", delivery(), ...targets(plant.sending).map(losses)].filter(Boolean).join(" ");
  return h(
    "section",
    { class: `verdict${few ? " few" : " panel"}`, id: "verdict", "aria-label": "How the plant is doing" },
    h(
      "div",
      {},
      h("h1", { class: "big" }, alarms > 0 && h("span", {}, h("b", { class: "warn" }, count(alarms)), alarms === 1 ? " alarm" : " alarms"), h("span", {}, answering())),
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
    devicesPanel(plant, view, filter()),
    h("div", { class: "below", id: "below" }, h("div", {}, linesPanel(plant), sendingPanel(plant)), h("div", {}, clientsPanel(plant), writesPanel(plant))),
  ];
}

function empty() {
  return h(
    "section",
    { class: "panel first", id: "empty" },
    h("h1", {}, "No device yet"),
    h("p", {}, "The gateway runs, and its file names no device."),
    h("h2", {}, "Let it ask what is at an address, and write the file:"),
    h("pre", {}, "heliograph gateway init 192.168.1.31:502"),
    h("h2", {}, "No device at hand? Simulate one:"),
    h("pre", {}, "heliograph modbus serve --schema boiler.yaml --set 'flow_temp=sine(65, 15, 60)'"),
  );
}

function gone(name) {
  return [
    h("p", { id: "crumbs" }, h("a", { class: "button", href: "#", id: "back" }, "‹ All devices")),
    h("section", { class: "panel first", id: "gone" }, h("h1", {}, name), h("p", {}, "The gateway's file names no such device.")),
  ];
}

function lost() {
  return h("p", { class: "panel", id: "lost" }, `The gateway does not answer. This is how it was at ${clock(plant.heard, Date.now())}.`);
}

function parts() {
  const name = chosen();
  if (name !== null) return plant.named.has(name) ? devicePage(plant, plant.device(name)) : gone(name);
  return plant.devices.length ? overview() : [empty()];
}

function title() {
  if (document.hidden) return plant.name; // a hidden page does not ask, so its counts would grow old
  if (isLost()) return `no answer · ${plant.name}`;
  const silent = plant.count("failing");
  const alarms = plant.alarms.length;
  return chosen() ?? [silent && `${silent} without values`, alarms && plural(alarms, "alarm"), plant.name].filter(Boolean).join(" · ");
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
  if (!timers.length) timers.push(setTimeout(() => isLost() || show("waiting"), LATE), setTimeout(() => show("lost"), OVERDUE));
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
  say(at("state"), state !== "lost" ? state : plant ? `no answer since ${clock(plant.heard, Date.now())}, trying again` : "no answer, trying again");
  at("state").title = error?.message ?? "";
  at("state").className = `state ${state}`;
  document.body.className = state;
}

/** Goes to the part or the device that the address names. */
function go() {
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

// Ages go on counting while no answer comes.
setInterval(() => ["waiting", "lost"].includes(document.body.className) && !document.hidden && draw(), 1000);
// Only the title changes. A page is also hidden when it is left, and drawing it then would delay the next one.
document.addEventListener("visibilitychange", () => plant && (document.title = title()));

const again = poll(turn, ({ found = "lost", error }) => {
  show(found, error);
  for (const each of [...timers.splice(0), hurry]) clearTimeout(each);
  if (story && !story.ended && !error) hurry = setTimeout(again, STORY_PAUSE);
  if (plant && !at("main").hasChildNodes()) go();
  else if (!story?.ended) draw();
});
