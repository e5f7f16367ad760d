// SPDX-License-Identifier: Apache-2.0
// Asks the gateway. Curves change slowly, so they come seldom; a device comes whole while it is open.

import { TILES } from "./devices.js";
import { ask } from "./poll.js";

/** Cuts off what curves have from before they began, and returns when they begin now. */
function crop(values, { now, curves: { every, since } }) {
  const points = Math.ceil((now - since) / every) + 1;
  const most = Math.max(0, ...values.map((each) => each.curve.length));
  for (const each of values) each.curve = each.curve.slice(-points);
  return Math.max(since, now - most * every);
}

/** Returns a function that asks for the state of all, with the curves; `opened` names a device to have whole. */
export function asking() {
  let curves = {};
  let shown = "";
  let due = 0;
  let begun = false;

  async function askForCurves(state) {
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
    // A large plant begins with closed groups, which show no curves.
    const withCurves = begun || state.devices.length <= TILES;
    begun = true;
    const [whole] = await Promise.all([known ? ask(`device?name=${encodeURIComponent(opened)}`) : null, withCurves && askForCurves(state)]);
    for (const device of state.devices) for (const value of device.values) value.curve = curves[device.name]?.[value.name] ?? [];
    // A text has no curve, and neither has a value of which another gateway has sent no number yet.
    for (const value of whole?.values ?? []) value.curve ??= [];
    const begin = crop([...state.devices, whole].flatMap((each) => each?.values ?? []), state);
    return { ...state, whole, begin };
  };
}
