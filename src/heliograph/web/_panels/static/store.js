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
      const itemsByKey = this.of(topic);
      itemsByKey.delete(key);
      itemsByKey.set(key, data);
      const capacity = this.capacities[topic] ?? DEFAULT_CAPACITY;
      while (itemsByKey.size > capacity) itemsByKey.delete(itemsByKey.keys().next().value);
      this.dirty.add(topic);
    }
  }

  /** Returns the items of a topic. */
  of(topic) {
    let itemsByKey = this.topics.get(topic);
    if (itemsByKey === undefined) this.topics.set(topic, (itemsByKey = new Map()));
    return itemsByKey;
  }

  /** Returns the item of a single-item topic, or undefined if it hasn't arrived yet. */
  one(topic) {
    return this.topics.get(topic)?.get("");
  }
}
