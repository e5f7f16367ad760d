// SPDX-License-Identifier: Apache-2.0
// Wraps the state that the gateway returns, and derives facts from it.

import { median } from "./words.js";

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
    this.arrived = performance.now();
    this.heard = Date.now();
    this.named = new Map(state.devices.map((each) => [each.name, each]));
    this.alarmed = new Set(state.alarms.map((each) => each.device));
    this.groups = Map.groupBy(state.devices, (each) => each.group);
  }

  /** The current time on the gateway's clock, extrapolated from its last response. */
  get time() {
    return this.now + performance.now() - this.arrived;
  }

  /** "failing", "alarm", "implausible", "silent" (during its silent hours), "starting", "elsewhere" or "ok". */
  kind(device) {
    if (device.state !== "failing" && this.alarmed.has(device.name)) return "alarm";
    return isImplausible(device) ? "implausible" : device.state;
  }

  /** A device, with all of its values if its details have been fetched. */
  device(name) {
    return this.whole?.name === name ? this.whole : this.named.get(name);
  }

  /** A gateway's name without the host, unless that would be ambiguous. */
  short(gateway) {
    const [own] = gateway.split("@");
    return this.gateways.some((each) => each.name !== gateway && each.name.split("@")[0] === own) ? gateway : own;
  }

  /** A phrase that names a row's gateway, or "" if there is only one gateway. */
  whose(row, word = "of") {
    return this.gateways.length > 1 && row.gateway ? ` ${word} ${this.short(row.gateway)}` : "";
  }

  /** The gateways that are running but not reporting, so that their traffic is unknown. */
  get mute() {
    return this.gateways.filter((each) => each.state === "mute").map((each) => this.short(each.name));
  }

  count(kind) {
    return this.devices.filter((each) => each.state === kind).length;
  }

  /** Outliers: devices whose value is far below that of most similar devices in the same group. */
  odd() {
    const alike = Map.groupBy(
      this.devices.filter((each) => each.state === "ok" && typeof each.values[0]?.value === "number"),
      (each) => JSON.stringify([each.group, each.schema, each.values[0].name]),
    );
    return [...alike.values()].flatMap((all) => {
      if (all.length < MIN_GROUP_SIZE) return [];
      const usual = median(all.map((each) => each.values[0].value));
      if (all.filter((each) => Math.abs(each.values[0].value - usual) <= AGREEMENT_TOLERANCE * usual).length < MIN_AGREEING_SHARE * all.length) return [];
      return all.filter((each) => isLow(each.values[0].value, usual)).map((device) => ({ device, usual, others: all.length - 1 }));
    });
  }
}

/** Whether a device currently reports values with a plausibility warning. */
export const isImplausible = (device) => device.state === "ok" && Boolean(device.doubt);

export const isLow = (value, usual) => usual > 0 && value < OUTLIER_RATIO * usual;

export const address = (device) => `#device=${encodeURIComponent(device)}`;

/** Whether a device currently delivers no values, so that its last ones are stale. */
export const isQuiet = (device) => device.state !== "ok";

/** The label for a failing device. One that returns exception responses is still responding. */
export const lack = (device) => (device.refused ? "no values" : "no response");

/** An address without the default Modbus port. */
export const host = (line) => line.replace(/:502$/, "");
