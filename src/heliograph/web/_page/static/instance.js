// SPDX-License-Identifier: Apache-2.0
// Keeps the page on one instance of the service. Each replica has its own data, and a load balancer may pick any of them.

import { ask } from "./poll.js";

const OTHER_INSTANCE_STATUS = 409;
// After this many responses from other instances in a row, the page gives up on the one that it shows.
const MAX_ATTEMPTS = 8;
// The warning disappears eventually, because two instances also overlap during a rolling deploy.
const WARNING_DURATION_MS = 10 * 60 * 1000;

export class Instance {
  id = "";
  host = "";
  #otherSeenAt = -Infinity;

  /** Whether more than one instance has responded recently. */
  get hasOthers() {
    return performance.now() - this.#otherSeenAt < WARNING_DURATION_MS;
  }

  /**
   * Records which instance the page shows. Another instance differs in both respects: a new ID on the same host is only
   * a new database, and a new host with the same ID is a container that was recreated with its volume.
   */
  show(id, host) {
    const isOtherInstance = this.host && host !== this.host && id !== this.id;
    if (isOtherInstance) this.#otherSeenAt = performance.now();
    this.id = id;
    this.host = host;
  }

  /** Fetches JSON from the instance that the page shows or, if it doesn't respond, from any instance. */
  async ask(path, signal = undefined) {
    if (!this.id) return ask(path, signal);
    const pinnedPath = `${path}${path.includes("?") ? "&" : "?"}instance=${this.id}`;
    for (let attempt = 1; attempt <= MAX_ATTEMPTS; attempt += 1) {
      try {
        const result = await ask(pinnedPath, signal);
        if (attempt > 1) this.#otherSeenAt = performance.now();
        return result;
      } catch (error) {
        if (error.status !== OTHER_INSTANCE_STATUS) throw error;
      }
    }
    return ask(path, signal);
  }
}
