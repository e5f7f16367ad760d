// SPDX-License-Identifier: Apache-2.0
// Client-side store. Each topic maps keys to items in order of last update, up to the capacity that the server sets.

const DEFAULT_CAPACITY = 1000;

export class Store {
  constructor() {
    this.run = "";
    this.capacities = {};
    this.topics = new Map();
    this.dirty = new Set();
  }

  /** Applies the header of an update. Existing data is dropped if the server has restarted or requests a reset. */
  hello({ run, anew, capacities }) {
    this.capacities = capacities;
    if (run !== this.run || anew) {
      for (const topic of this.topics.keys()) this.dirty.add(topic);
      this.topics.clear();
      this.run = run;
    }
  }

  take(items) {
    for (const [topic, key, data] of items) {
      const found = this.of(topic);
      found.delete(key);
      found.set(key, data);
      const most = this.capacities[topic] ?? DEFAULT_CAPACITY;
      while (found.size > most) found.delete(found.keys().next().value);
      this.dirty.add(topic);
    }
  }

  /** Returns the items of a topic. */
  of(topic) {
    let found = this.topics.get(topic);
    if (found === undefined) this.topics.set(topic, (found = new Map()));
    return found;
  }

  /** Returns the item of a single-item topic, or undefined if it hasn't arrived yet. */
  one(topic) {
    return this.topics.get(topic)?.get("");
  }
}
