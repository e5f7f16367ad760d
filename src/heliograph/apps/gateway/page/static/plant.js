// SPDX-License-Identifier: Apache-2.0
// What the gateway says about the plant, and what follows from it.

import { middle } from "./words.js";

// A device that gives less than this share of what its neighbours give differs from them.
const ODD = 0.6;
// With fewer neighbours of its kind, a device may have good reasons.
const ALIKE = 8;
// Most of them must be near one value: meters of different machines all differ, and none is news.
const MOST = 0.75;
const NEAR = 0.25;

/** The gateway's answer, and the functions that read it. */
export class Plant {
  constructor(state) {
    Object.assign(this, state);
    this.arrived = performance.now();
    this.heard = Date.now();
    this.named = new Map(state.devices.map((each) => [each.name, each]));
    this.alarmed = new Set(state.alarms.map((each) => each.device));
    this.groups = Map.groupBy(state.devices, (each) => each.group);
  }

  /** The time by the gateway's clock, which goes on while the gateway does not answer. */
  get time() {
    return this.now + performance.now() - this.arrived;
  }

  /** "failing", "alarm", "silent" in the hours in which that is normal, "starting" or "ok". */
  kind(device) {
    return device.state !== "failing" && this.alarmed.has(device.name) ? "alarm" : device.state;
  }

  /** A device with all its values, if they are there. */
  device(name) {
    return this.whole?.name === name ? this.whole : this.named.get(name);
  }

  /** A gateway's name without its host, unless another one has the same. */
  short(gateway) {
    const [own] = gateway.split("@");
    return this.gateways.some((each) => each.name !== gateway && each.name.split("@")[0] === own) ? gateway : own;
  }

  /** Words that name the gateway of a row, if there are several. */
  whose(row, word = "of") {
    return this.gateways.length > 1 && row.gateway ? ` ${word} ${this.short(row.gateway)}` : "";
  }

  /** The gateways that run and do not report. The page knows nothing of what passes through them. */
  get mute() {
    return this.gateways.filter((each) => each.state === "mute").map((each) => this.short(each.name));
  }

  count(kind) {
    return this.devices.filter((each) => each.state === kind).length;
  }

  /** Devices that measure far less than most of their kind in the same group. */
  odd() {
    const alike = Map.groupBy(
      this.devices.filter((each) => each.state === "ok" && typeof each.values[0]?.value === "number"),
      (each) => JSON.stringify([each.group, each.schema, each.values[0].name]),
    );
    return [...alike.values()].flatMap((all) => {
      if (all.length < ALIKE) return [];
      const usual = middle(all.map((each) => each.values[0].value));
      if (all.filter((each) => Math.abs(each.values[0].value - usual) <= NEAR * usual).length < MOST * all.length) return [];
      return all.filter((each) => isLow(each.values[0].value, usual)).map((device) => ({ device, usual, others: all.length - 1 }));
    });
  }
}

export const isLow = (value, usual) => usual > 0 && value < ODD * usual;

export const address = (device) => `#device=${encodeURIComponent(device)}`;

/** Whether a device gives no values now, so that its last ones are old. */
export const isQuiet = (device) => device.state !== "ok";

/** What a failing device does not give. One that refuses requests answers all the same. */
export const lack = (device) => (device.refused ? "no values" : "no answer");

/** An address without the port that Modbus has anyway. */
export const host = (line) => line.replace(/:502$/, "");
