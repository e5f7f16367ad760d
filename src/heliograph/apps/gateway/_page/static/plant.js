// SPDX-License-Identifier: Apache-2.0
// Wraps the state that the gateway returns, and derives facts from it.

import { median } from "./value_format.js";

// A device is an outlier if its value is below this fraction of the median of similar devices.
const OUTLIER_RATIO = 0.6;
// Smaller groups are too small to have a typical value.
const MIN_GROUP_SIZE = 8;
// Most of the group must be close to the median. Meters on unrelated machines all differ, which is normal.
const MIN_AGREEING_SHARE = 0.75;
const AGREEMENT_TOLERANCE = 0.25;

/** The gateway's state, with helpers for querying it. */
export class Plant {
    constructor(state) {
        Object.assign(this, state);
        this.receivedAtMonotonic = performance.now();
        this.receivedAt = Date.now();
        this.devicesByName = new Map(state.devices.map((device) => [device.name, device]));
        this.devicesInAlarm = new Set(state.alarms.map((alarm) => alarm.device));
        this.groups = Map.groupBy(state.devices, (device) => device.group);
        this.outliers = this.findOutliers();
        // Set once the gateway no longer responds, after which nothing may be presented as current.
        this.isOutdated = false;
    }

    /** The current time on the gateway's clock, extrapolated from its last response. */
    get time() {
        return this.now + performance.now() - this.receivedAtMonotonic;
    }

    /** For how long a device is known to have been failing, in milliseconds. */
    outageDuration(device) {
        return (this.isOutdated ? this.now : this.time) - device.since;
    }

    /** Whether a value is still being read. */
    isCurrent(device, value) {
        return !this.isOutdated && !value.missing && (device.state === "ok" || Boolean(value.current));
    }

    hasAlarm(device) {
        return this.devicesInAlarm.has(device.name);
    }

    /** "failing", "alarm", "implausible", "silent" (during its silent hours), "starting", "disabled", "elsewhere" or "ok". */
    status(device) {
        if (device.state !== "failing" && this.hasAlarm(device)) return "alarm";
        return isImplausible(device) ? "implausible" : device.state;
    }

    /** A device, with all of its values if its details have been fetched. */
    device(name) {
        return this.details?.name === name ? this.details : this.devicesByName.get(name);
    }

    /** A gateway's name without the host, unless that would be ambiguous. */
    shortName(gateway) {
        const [name] = gateway.split("@");
        return this.gateways.some((other) => other.name !== gateway && other.name.split("@")[0] === name)
            ? gateway
            : name;
    }

    /** A phrase that names a row's gateway, or "" if there is only one gateway. */
    gatewayPhrase(row, word = "of") {
        return this.gateways.length > 1 && row.gateway ? ` ${word} ${this.shortName(row.gateway)}` : "";
    }

    /** The gateways that are running but not reporting, so that their traffic is unknown. */
    get unreportingGateways() {
        return this.gateways
            .filter((gateway) => gateway.state === "mute")
            .map((gateway) => this.shortName(gateway.name));
    }

    count(kind) {
        return this.devices.filter((device) => device.state === kind).length;
    }

    /** Outliers: devices whose value is far below that of most similar devices in the same group. */
    findOutliers() {
        const devicesByType = Map.groupBy(
            this.devices.filter((device) => device.state === "ok" && typeof device.values[0]?.value === "number"),
            (device) => JSON.stringify([device.group, device.schema, device.values[0].name]),
        );
        return [...devicesByType.values()].flatMap((peers) => {
            if (peers.length < MIN_GROUP_SIZE) return [];
            const typical = median(peers.map((device) => device.values[0].value));
            const agreeing = peers.filter(
                (device) => Math.abs(device.values[0].value - typical) <= AGREEMENT_TOLERANCE * typical,
            );
            if (agreeing.length < MIN_AGREEING_SHARE * peers.length) return [];
            return peers
                .filter((device) => isLow(device.values[0].value, typical))
                .map((device) => ({ device, typical, peerCount: agreeing.length }));
        });
    }
}

/** Whether a device currently reports values with a plausibility warning. */
export const isImplausible = (device) => device.state === "ok" && Boolean(device.doubt);

const isLow = (value, typical) => typical > 0 && value < OUTLIER_RATIO * typical;

export const deviceLink = (name) => `#device=${encodeURIComponent(name)}`;

/** The label for a failing device. One that returns exception responses is still responding. */
export const failureLabel = (device) => (device.refused ? "no values" : "no response");

/** An address without the default Modbus port. */
export const shortAddress = (line) => line.replace(/:502$/, "");
