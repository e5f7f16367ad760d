// SPDX-License-Identifier: Apache-2.0
// Fetches the page's data. Chart data is fetched only when due, and a device's details only while it is open.

import { MAX_TILES } from "./devices.js";
import { ask } from "./poll.js";

/** Drops chart points from before sampling started, and returns the time of the first remaining point. */
function crop(values, { now, curves: { every, since } }) {
  const points = Math.ceil((now - since) / every) + 1;
  const most = Math.max(0, ...values.map((each) => each.curve.length));
  for (const each of values) each.curve = each.curve.slice(-points);
  return Math.max(since, now - most * every);
}

/** Returns a function that fetches the state with its chart data, plus the details of the device named `opened`. */
export function stateFetcher() {
  let curves = {};
  let shown = "";
  let due = 0;
  let begun = false;

  async function fetchCurves(state) {
    const values = JSON.stringify(state.devices.map((each) => [each.name, each.values.map((value) => value.name)]));
    if (values === shown && state.now < due) return;
    ({ curves } = await ask("curves"));
    shown = values;
    due = state.now + state.curves.every;
  }

  return async (opened) => {
    const state = await ask("state");
    if (!state.devices) return state;
    const known = state.devices.some((each) => each.name === opened);
    // A large plant starts with collapsed groups, which show no charts.
    const withCurves = begun || state.devices.length <= MAX_TILES;
    begun = true;
    const [whole] = await Promise.all([known ? ask(`device?name=${encodeURIComponent(opened)}`) : null, withCurves && fetchCurves(state)]);
    for (const device of state.devices) for (const value of device.values) value.curve = curves[device.name]?.[value.name] ?? [];
    // Strings have no chart data, nor do values for which another gateway hasn't sent a number yet.
    for (const value of whole?.values ?? []) value.curve ??= [];
    const begin = crop([...state.devices, whole].flatMap((each) => each?.values ?? []), state);
    return { ...state, whole, begin };
  };
}
