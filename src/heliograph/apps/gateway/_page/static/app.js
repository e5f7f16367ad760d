// SPDX-License-Identifier: Apache-2.0
// The gateway's web page: device status, values, problems, clients and writes.
// The page is rendered from the latest state, and only the DOM nodes that differ are updated.

import { stateFetcher } from "./state.js";
import { devicePage } from "./device.js";
import { MAX_CARDS, gatewayColor, devicesPanel, statusMap } from "./devices.js";
import { at, h, say } from "./dom.js";
import { plural } from "./format.js";
import {
    formatItemCount,
    describeLosses,
    attentionEntries,
    attentionPanel,
    destinationName,
    describeBacklog,
} from "./attention.js";
import { Plant, isImplausible } from "./plant.js";
import { poll } from "./poll.js";
import { patchChildren } from "./patch.js";
import { clientsPanel, linesPanel, sendingPanel, writesPanel } from "./traffic.js";
import { formatTime, formatCount } from "./value_format.js";

// The user's filters and expanded sections.
const view = { text: "", valueText: "", opened: new Set(), attentionExpanded: false, redraw: render };
let plant = null;
// The demo's banner. Its first and last messages arrive without a plant, because no gateway is running then.
let demoBanner = null;
// The demo is polled more often, because it changes quickly and its result is only served briefly.
const DEMO_POLL_INTERVAL_MS = 1000;
let demoTimer = 0;
// After this time without a response, the status changes from "live" to "waiting".
const SLOW_RESPONSE_MS = 1000;
let slowResponseTimer = null;
const isLost = () => document.body.className === "lost";
// The scroll position of the overview, and the key of the link, from which the user opened a device.
let departure = null;
const fetchState = stateFetcher();

const selectedDeviceName = () => new URLSearchParams(location.hash.slice(1)).get("device");

/** A search input that edits `view[key]`. */
function searchInput(key, label, placeholder) {
    function onInput(event) {
        view[key] = event.target.value;
        render();
    }
    return h("input", {
        id: "find",
        "data-key": key,
        type: "search",
        value: view[key],
        placeholder,
        "aria-label": label,
        autocomplete: "off",
        oninput: onInput,
    });
}

/** The button that expands the "Needs attention" list. */
function expandButton(text) {
    function onClick() {
        view.attentionExpanded = true;
        render();
        at("needs").querySelector(".rows a").focus();
    }
    return h("button", { type: "button", class: "plain link", id: "more", onclick: onClick }, text);
}

function deviceSummary() {
    const total = plant.devices.length;
    const devices = plural(total, "device");
    const [responding, failing, asleep, off] = ["ok", "failing", "silent", "disabled"].map((state) =>
        plant.count(state),
    );
    const unknown = total - responding - failing - asleep - off;
    const [singular, pluralForm] = plant.devices.some((device) => device.refused)
        ? ["returns no values", "return no values"]
        : ["is not responding", "are not responding"];
    if (unknown === total)
        return plant.count("starting") || !plant.unreportingGateways.length
            ? `Reading ${devices} for the first time`
            : `No data for ${devices}`;
    if (failing)
        return [
            h("b", { class: "bad" }, formatCount(failing)),
            ` of ${devices} ${failing === 1 ? singular : pluralForm}${unknown ? `, ${formatCount(unknown)} unknown` : ""}`,
        ];
    if (responding === total)
        return total === 1
            ? `${devices} is responding`
            : [
                  h("b", { class: plant.devices.some(isImplausible) ? null : "good" }, `All ${formatCount(total)}`),
                  " devices are responding",
              ];
    const others = [
        asleep && `, ${formatCount(asleep)} ${asleep === 1 ? "is" : "are"} asleep`,
        off && `, ${formatCount(off)} turned off`,
        unknown && `, ${formatCount(unknown)} unknown`,
    ];
    return [
        h("b", { class: "good" }, formatCount(responding)),
        ` of ${devices} ${responding === 1 ? "is responding" : "are responding"}`,
        others.filter(Boolean),
    ];
}

/** Returns one destination of each kind, with its counts summed over all gateways. */
function sumByDestination(sending) {
    return [...Map.groupBy(sending, (row) => row.to).values()].map((rows) => {
        const sum = (key) => rows.reduce((total, row) => total + (row[key] ?? 0), 0);
        return {
            ...rows[0],
            waiting: sum("waiting"),
            lost: sum("lost"),
            earlier: sum("earlier"),
            lost_more: sum("lost_more"),
        };
    });
}

function deliverySummary() {
    const { sending } = plant;
    const describeQueue = (destination) =>
        `${destination.earlier ? "At least " : ""}${formatItemCount(destination, destination.waiting, "is queued", "are queued")} for the ${destinationName(destination)}.`;
    const unavailable = sumByDestination(sending.filter((destination) => destination.away));
    if (unavailable.length)
        return unavailable
            .map((destination) =>
                destination.waiting
                    ? describeQueue(destination)
                    : `The ${destinationName(destination)} is unavailable.`,
            )
            .join(" ");
    const backlogged = sumByDestination(sending.filter((destination) => destination.kept && destination.waiting));
    if (backlogged.length) return backlogged.map(describeBacklog).join(" ");
    // Only report success if every gateway has reported and has delivered something.
    const allReported = plant.gateways.every(
        (gateway) =>
            gateway.state !== "mute" &&
            (gateway.state === "gone" || sending.some((row) => row.gateway === gateway.name)),
    );
    if (!allReported || !sending.every((destination) => destination.sent && !destination.lost && !destination.earlier))
        return "";
    return `Exports${plant.gateways.some((gateway) => gateway.state === "gone") ? " of the running gateways" : ""} are being delivered.`;
}

function gatewaySummary() {
    if (plant.gateways.length < 2) return null;
    const badges = plant.gateways.map((gateway) =>
        h(
            "span",
            { class: gateway.state === "gone" ? "gone" : "quiet" },
            h(
                "span",
                { class: `by ${gatewayColor(plant, gateway.name)}`, title: gateway.name },
                plant.shortName(gateway.name),
            ),
            gateway.state === "gone"
                ? ` down since ${formatTime(gateway.since, plant.now)}`
                : ` polls ${plural(plant.devices.filter((device) => device.by === gateway.name).length, "device")}`,
            gateway.state === "mute" && ", but is not reporting",
        ),
    );
    return h("p", { class: "gateways" }, badges);
}

function statusSummary() {
    const alarms = plant.alarms.length;
    const implausible = plant.devices.filter(isImplausible).length;
    const showsCards = plant.devices.length <= MAX_CARDS;
    const subtitle = [
        alarms ? "" : "No alarms.",
        deliverySummary(),
        ...sumByDestination(plant.sending).map(describeLosses),
    ]
        .filter(Boolean)
        .join(" ");
    return h(
        "section",
        { class: `verdict${showsCards ? " few" : " panel"}`, id: "verdict", "aria-label": "Plant status" },
        h(
            "div",
            {},
            h(
                "h1",
                { class: "big" },
                alarms > 0 &&
                    h(
                        "a",
                        { href: "#needs" },
                        h("b", { class: "warn" }, formatCount(alarms)),
                        alarms === 1 ? " alarm" : " alarms",
                    ),
                implausible > 0 &&
                    h(
                        "span",
                        {},
                        h("b", { class: "warn" }, formatCount(implausible)),
                        `${implausible === 1 ? " device reports" : " devices report"} implausible values`,
                    ),
                h("span", {}, deviceSummary()),
            ),
            h("p", { class: "under" }, subtitle),
            gatewaySummary(),
        ),
        !showsCards && statusMap(plant),
    );
}

/** Replaces the summary, because neither good nor bad news can be confirmed without the gateway. */
function outdatedSummary() {
    const headline = `No current data for ${plural(plant.devices.length, "device")}`;
    return h("section", { class: "verdict few", id: "verdict" }, h("div", {}, h("h1", { class: "big" }, headline)));
}

function overview() {
    return [
        plant.isOutdated ? outdatedSummary() : statusSummary(),
        attentionPanel(attentionEntries(plant), plant.now, {
            expanded: view.attentionExpanded,
            expandButton,
            asOf: plant.isOutdated && plant.now,
        }),
        devicesPanel(plant, view, searchInput("text", "Filter devices", "name, group, address, no response")),
        h(
            "div",
            { class: "below", id: "below" },
            h("div", {}, linesPanel(plant), sendingPanel(plant)),
            h("div", {}, clientsPanel(plant), writesPanel(plant)),
        ),
    ];
}

function emptyPage() {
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

function unknownDevicePage(name) {
    return [
        h("p", { id: "crumbs" }, h("a", { class: "button", href: "#", id: "back" }, "‹ All devices")),
        h(
            "section",
            { class: "panel first", id: "gone" },
            h("h1", {}, name),
            h("p", {}, "No device with this name is configured."),
        ),
    ];
}

function offlineNotice() {
    const cause = demoBanner?.ended ? "The demo's gateways have stopped" : "The gateway is not responding";
    return h(
        "p",
        { class: "panel", id: "lost" },
        `${cause}. Showing data from ${formatTime(plant.receivedAt, Date.now())}.`,
    );
}

function pageContent() {
    const name = selectedDeviceName();
    if (name !== null)
        return plant.devicesByName.has(name)
            ? devicePage(
                  plant,
                  plant.device(name),
                  view.valueText,
                  searchInput("valueText", "Filter values", "name or unit"),
              )
            : unknownDevicePage(name);
    return plant.devices.length ? overview() : [emptyPage()];
}

function title() {
    if (document.hidden) return plant.name; // a hidden page doesn't poll, so counts would go stale
    if (plant.isOutdated) return `${demoBanner?.ended ? "ended" : "no response"} · ${plant.name}`;
    const failing = plant.count("failing");
    const alarms = plant.alarms.length;
    const implausible = plant.devices.filter(isImplausible).length;
    return (
        selectedDeviceName() ??
        [
            failing && `${failing} without values`,
            alarms && plural(alarms, "alarm"),
            implausible && `${implausible} implausible`,
            plant.name,
        ]
            .filter(Boolean)
            .join(" · ")
    );
}

function render() {
    if (plant === null) return;
    patchChildren(at("main"), [plant.isOutdated && offlineNotice(), pageContent()].flat(Infinity).filter(Boolean));
    document.title = title();
    say(at("plant"), plant.shortName(plant.name));
    say(at("open-to"), plant.open_to ? `Open to ${plant.open_to}.` : "");
    say(at("about"), `${plant.gateway}, heliograph ${plant.version}, since ${formatTime(plant.since, plant.now)}`);
}

async function refreshState() {
    slowResponseTimer ??= setTimeout(() => {
        if (!isLost()) showConnectionState("waiting");
    }, SLOW_RESPONSE_MS);
    const state = await fetchState(selectedDeviceName());
    demoBanner = state.story;
    if (state.devices) plant = new Plant(state);
    else if (plant) plant.isOutdated = true;
    return { connection: state.devices ? "live" : "waiting" };
}

function showConnectionState(connection, error) {
    const state = demoBanner?.ended ? "ended" : connection;
    if (plant && connection === "lost") plant.isOutdated = true;
    at("story").hidden = !demoBanner;
    say(at("told"), demoBanner?.text ?? "");
    at("done").value = demoBanner?.done ?? 0;
    const since = plant ? ` since ${formatTime(plant.receivedAt, Date.now())}` : "";
    say(at("state"), state === "lost" ? `no response${since}, retrying` : state);
    at("state").title = error?.message ?? "";
    at("state").className = `state ${state}`;
    document.body.className = state;
}

/** Navigates to the section or device in the URL fragment. */
function navigate() {
    const showedDevice = at("back") !== null;
    view.valueText = "";
    if (selectedDeviceName() !== null && at("find")) at("find").value = "";
    render();
    const name = selectedDeviceName();
    if (name !== null) {
        if (plant?.details?.name !== name) pollNow();
        scrollTo(0, 0);
        at("subject")?.focus({ preventScroll: true });
    } else if (showedDevice && departure) {
        scrollTo(0, departure.scrollY);
        at("main").querySelector(`a[data-key="${CSS.escape(departure.key)}"]`)?.focus({ preventScroll: true });
    } else if (location.hash.length > 1) at(location.hash.slice(1))?.scrollIntoView();
}

addEventListener("click", ({ target }) => {
    if (target.closest("header a")) departure = null; // these links name their own destination
    else if (at("devices")) departure = { scrollY, key: target.closest("a")?.dataset.key ?? "" };
});
at("skip").addEventListener("click", (event) => {
    event.preventDefault();
    (at("needs") ?? at("main")).querySelector("a, summary")?.focus();
});
addEventListener("hashchange", navigate);
addEventListener("keydown", (event) => {
    if (event.ctrlKey || event.metaKey || event.altKey) return;
    if (event.target.matches("input")) {
        if (event.key === "Escape") event.target.blur();
        return;
    }
    const target = at({ "/": "find", Escape: "back" }[event.key] ?? "");
    if (!target) return;
    event.preventDefault();
    if (target.id === "find") target.focus();
    else target.click();
});

// Keep the displayed ages counting while the gateway is not responding.
setInterval(() => {
    if (["waiting", "lost", "ended"].includes(document.body.className) && !document.hidden) render();
}, 1000);
// Only update the title. This event also fires when the user leaves the page, and rendering would delay the next one.
document.addEventListener("visibilitychange", () => {
    if (plant) document.title = title();
});

function showPollResult({ connection = "lost", error }) {
    // The session has expired or the link's token was rotated, so show the login form.
    if (error?.status === 401 || error?.status === 403) location.reload();
    showConnectionState(connection, error);
    for (const timer of [slowResponseTimer, demoTimer]) clearTimeout(timer);
    slowResponseTimer = null;
    if (demoBanner && !demoBanner.ended && !error) demoTimer = setTimeout(pollNow, DEMO_POLL_INTERVAL_MS);
    if (plant && !at("main").hasChildNodes()) navigate();
    else render();
}

const pollNow = poll(refreshState, showPollResult, () => {
    showConnectionState("lost");
    render();
});
