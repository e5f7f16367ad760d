// SPDX-License-Identifier: Apache-2.0
// The last hour at a glance: how many requests each minute had, what went wrong, and how each route did.

import { arrange, at, h, prose, s, say, walkable } from "./dom.js";
import { clock, duration, number, plural } from "./format.js";
import { seldom } from "./poll.js";

const MINUTES = 60;
const HEIGHT = 60;

/**
 * A list of buttons that lead to traces, which is one stop for Tab. Returns the function that shows its lines.
 * Lines that are as before stay, and the focus keeps its place: else a click or a key would get lost with each drawing.
 */
function traceLinks(id, inTrace) {
  const list = at(id);
  list.addEventListener("click", ({ target }) => target.closest("button") && inTrace(target.closest("button").value));
  walkable(list, "button");
  return (lines) => {
    const before = [...list.children];
    const focused = before.indexOf(document.activeElement);
    arrange(list, lines.map((line, place) => (line.isEqualNode(before[place]) ? before[place] : line)));
    list.children[focused]?.focus({ preventScroll: true });
  };
}

function bar(place, top, height, kind) {
  return s("rect", { class: kind, x: place + 0.1, width: 0.8, y: top, height });
}

function chart(minutes, now) {
  const last = Math.floor(now / 60000);
  const most = Math.max(1, ...minutes.map(([, count]) => count));
  const bars = minutes.flatMap(([minute, count, failed]) => {
    const place = MINUTES - 1 - (last - minute);
    const whole = (count / most) * HEIGHT;
    // One failure among thousands must be seen.
    const bad = failed ? Math.max(2, (failed / most) * HEIGHT) : 0;
    return [bar(place, HEIGHT - whole, whole, "all"), bad ? bar(place, HEIGHT - bad, bad, "bad") : null];
  });
  return s(
    "svg",
    { viewBox: `0 0 ${MINUTES} ${HEIGHT}`, preserveAspectRatio: "none", role: "img", "aria-label": "Requests of each minute" },
    bars,
  );
}

const TURN_ON = 'call `otel.configure("none", everything=True)` before you make the application.';
// What a page without requests says, by whose spans it gets.
const OBSERVED = {
  libraries: "✓ heliograph records the spans of libraries that have an instrumentation.",
  application: "✓ heliograph gets the spans of the application's own tracer provider.",
  heliograph: `! Only heliograph's own spans are recorded. To see the requests of a framework, ${TURN_ON}`,
  nothing: `! No spans are recorded. To see requests, ${TURN_ON}`,
};

function checklist(observed) {
  if (observed === "received") return ["→ Send data to the address that `heliograph collect` has printed."];
  return [OBSERVED[observed], "✓ This page's own requests do not count.", `→ Ask the service for something, such as \`curl ${location.origin}/\``];
}

/** `inTrace(id)` shows a trace. */
export function overviewPanel(store, { inTrace }) {
  const list = traceLinks("trouble-list", inTrace);

  function line(trouble) {
    const others = trouble.routes > 1 ? ` and ${plural(trouble.routes - 1, "more route")}` : "";
    const slow = !trouble.failed && !trouble.handled;
    return h(
      "button",
      { type: "button", value: trouble.trace },
      h("span", { class: "count" }, `${number(trouble.count)}×`),
      h("span", { class: "what" }, slow ? `slow, up to ${duration(trouble.took)}` : trouble.failed ? h("b", {}, trouble.failure || "failed") : `went well despite ${trouble.failure || "an error"}`),
      h("span", { class: "at" }, clock(trouble.at).slice(0, 8)),
      h("span", { class: "more" }, [!slow && trouble.place, trouble.name + others].filter(Boolean).join(" · ")),
    );
  }

  return {
    draw() {
      const { minutes, troubles } = store.one("overview");
      const { now, observed } = store.one("head");
      const sum = (index) => minutes.reduce((total, minute) => total + minute[index], 0);
      const all = plural(number(sum(1)), "request");
      const filtered = location.search.includes("only.");
      const none = filtered ? "No request has these values" : "Waiting for a request";
      at("checklist").hidden = filtered || minutes.length > 0;
      // Made once, so that a selected command stays selected.
      if (!at("checklist").children.length) at("checklist").append(...checklist(observed).map((each) => h("li", {}, prose(each))));
      const hasErrors = sum(2) > 0 || troubles.some((each) => each.failed || each.handled);
      say(at("overview-title"), hasErrors ? `${number(sum(2))} of ${all} failed` : sum(1) ? `Nothing failed in ${all}` : none);
      at("minutes").replaceChildren(chart(minutes, now), h("p", {}, "an hour ago"), h("p", {}, "now"));
      const empty = h("p", { class: "empty" }, minutes.length ? "Nothing failed, and nothing was slow." : "Nothing has been recorded yet.");
      list(troubles.length ? troubles.map(line) : [empty]);
    },
  };
}

/** What has changed since the last deploy, or since yesterday. `ask(address)` returns the promise of an answer; `inTrace(id)` shows a trace. */
export function changesPanel(ask, { inTrace }) {
  const list = traceLinks("change-list", inTrace);
  const share = (value) => `${number(100 * value, 2)} %`;
  const words = {
    new: (change) => ["new", h("b", {}, change.text), `${number(change.now)}×`],
    gone: (change) => ["gone", change.text, `${number(change.before)}× before`],
    slower: (change) => ["slower", "95 % under", `${duration(Math.round(change.before))} → ${duration(Math.round(change.now))}`],
    failing: (change) => ["fails more", "of its requests", `${share(change.before)} → ${share(change.now)}`],
  };

  function line(change) {
    const [kind, text, amount] = words[change.kind](change);
    const chip = h("span", { class: `chip ${{ slower: "warn", gone: "quiet" }[change.kind] ?? "bad"}` }, kind);
    const name = h("span", { class: "what" }, change.name);
    return h("button", { type: "button", value: change.trace }, chip, name, h("span", { class: "number" }, amount), h("span", { class: "more" }, text));
  }

  function show(services) {
    const when = ({ version, at: time }) =>
      time === null ? "yesterday at this time" : `${version ? `${version} was deployed` : "the restart"} at ${clock(time).slice(0, 5)}`;
    const since = (each) => `${services.length > 1 ? `${each.service}, since` : "Since"} ${when(each)}`;
    at("changes").hidden = !services.length;
    const parts = services.map((each) => [
      // Requests are counted by deploy alone, so no filter applies.
      h("h3", {}, since(each), location.search.includes("only.") ? ", of all requests" : ""),
      each.changes.every(({ kind }) => kind === "gone") ? [h("p", { class: "quiet" }, "No new failure, and no route is slower.")] : [],
      each.changes.map(line),
    ]);
    list(parts.flat(2));
  }

  return { draw: seldom(() => ask("changes").then(show)) };
}

/** `ask(address)` returns the promise of an answer; `inTrace(id)` shows a trace. */
export function routesPanel(ask, { inTrace }) {
  const list = traceLinks("route-list", inTrace);

  function line(route) {
    return h(
      "button",
      { type: "button", title: "Show the slowest", value: route.slowest },
      h("span", { class: "what" }, route.name),
      h("span", { class: "number" }, number(route.count)),
      h("span", { class: "number" }, route.failed ? h("b", {}, number(route.failed)) : "0"),
      h("span", { class: "number" }, duration(route.under)),
    );
  }

  return { draw: seldom(() => ask("routes").then((routes) => list(routes.map(line)))) };
}
