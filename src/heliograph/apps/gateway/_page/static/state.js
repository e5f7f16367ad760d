// SPDX-License-Identifier: Apache-2.0
// Fetches the page's data. Chart data is fetched only when due, and a device's details only while it is open.

import { MAX_TILES } from "./devices.js";
import { ask } from "./poll.js";

/** Drops chart points from before sampling started, and returns the time of the first remaining point. */
function cropCurves(values, { now, curves: { every, since } }) {
    const points = Math.ceil((now - since) / every) + 1;
    const maxLength = Math.max(0, ...values.map((value) => value.curve.length));
    for (const value of values) value.curve = value.curve.slice(-points);
    return Math.max(since, now - maxLength * every);
}

/** Returns a function that fetches the state with its chart data, plus the details of the device named `openDevice`. */
export function stateFetcher() {
    let curves = {};
    let fetchedValues = "";
    let fetchedAt = 0;
    let hasFetched = false;

    async function fetchCurves(state) {
        const values = JSON.stringify(
            state.devices.map((device) => [device.name, device.values.map((value) => value.name)]),
        );
        // The difference is negative if the gateway's clock was set back.
        if (values === fetchedValues && Math.abs(state.now - fetchedAt) < state.curves.every) return;
        ({ curves } = await ask("curves"));
        fetchedValues = values;
        fetchedAt = state.now;
    }

    return async (openDevice) => {
        const state = await ask("state");
        if (!state.devices) return state;
        const isConfigured = state.devices.some((device) => device.name === openDevice);
        // A large plant starts with collapsed groups, which show no charts.
        const withCurves = hasFetched || state.devices.length <= MAX_TILES;
        hasFetched = true;
        const [details] = await Promise.all([
            isConfigured ? ask(`device?name=${encodeURIComponent(openDevice)}`) : null,
            withCurves && fetchCurves(state),
        ]);
        for (const device of state.devices)
            for (const value of device.values) value.curve = curves[device.name]?.[value.name] ?? [];
        // Strings have no chart data, nor do values for which another gateway hasn't sent a number yet.
        for (const value of details?.values ?? []) value.curve ??= [];
        const chartStart = cropCurves(
            [...state.devices, details].flatMap((device) => device?.values ?? []),
            state,
        );
        return { ...state, details, chartStart };
    };
}
