// SPDX-License-Identifier: Apache-2.0
// Asks for what has changed, again and again. A stream would hold a worker of the service.

import { address } from "./dom.js";

// Our choices, in milliseconds.
const PAUSE = 2000;
const LONGEST_PAUSE = 15000;
const PATIENCE = 20000;

/**
 * Fetches JSON from an address beside the page, of the requests that the page's own address asks for. Throws an error
 * that says why it can't be had.
 */
export async function ask(name, signal = undefined) {
  const patience = AbortSignal.timeout(PATIENCE);
  const wanted = new URL(address(name));
  for (const [key, value] of new URLSearchParams(location.search)) wanted.searchParams.append(key, value);
  const answer = await fetch(wanted, { signal: signal ? AbortSignal.any([signal, patience]) : patience });
  if (answer.ok) return answer.json();
  const message = (await answer.text()).trim().slice(0, 400) || `the service answers ${answer.status}`;
  throw Object.assign(new Error(message), { status: answer.status });
}

/** A function that does a task, but for a fiftieth of the time at most, since it costs the service something. */
export function seldom(task) {
  let due = 0;
  return (now = false) => {
    const begin = performance.now();
    if (begin < due && !now) return;
    due = Infinity;
    task()
      .catch(() => {}) // the page says already that the connection is lost
      .finally(() => {
        due = performance.now() + Math.max(PAUSE, 50 * (performance.now() - begin));
      });
  };
}

/**
 * Polls until the page is closed, and rests while it is hidden.
 *
 * `next()` returns the promise of news. Calls `report` with them and `{state}`: "live", or "lost" after a failure.
 * Returns a function that asks at once, as other news are wanted.
 */
export function poll(next, report) {
  let pause = PAUSE;
  let waiting = 0;
  let round = 0;

  async function turn() {
    const own = ++round;
    clearTimeout(waiting);
    try {
      const news = await next();
      if (own !== round) return;
      pause = PAUSE;
      report({ ...news, state: "live" });
    } catch (error) {
      if (own !== round) return;
      pause = Math.min(LONGEST_PAUSE, 2 * pause);
      report({ state: "lost", error });
    }
    if (document.hidden) document.addEventListener("visibilitychange", turn, { once: true });
    else waiting = setTimeout(turn, pause);
  }

  turn();
  return turn;
}
