// SPDX-License-Identifier: Apache-2.0
// Polling with exponential backoff. A streaming connection would tie up one of the service's workers.

import { address } from "./dom.js";

const POLL_INTERVAL_MS = 2000;
const MAX_BACKOFF_MS = 15000;
const REQUEST_TIMEOUT_MS = 20000;
// A hung server still accepts connections, so the page must stop presenting its data as current long before the timeout.
const OVERDUE_MS = 3000;
// Without a limit, one slow response would freeze a panel for many minutes while the page says "live".
const MAX_THROTTLE_MS = 30000;

/**
 * Fetches JSON from a path relative to the page, passing on the filters in the page's query string.
 * Throws an error with the server's message and `status` if the response is unsuccessful.
 */
export async function ask(name, signal = undefined) {
  const timeout = AbortSignal.timeout(REQUEST_TIMEOUT_MS);
  const url = new URL(address(name));
  for (const [key, value] of new URLSearchParams(location.search)) url.searchParams.append(key, value);
  const response = await fetch(url, { signal: signal ? AbortSignal.any([signal, timeout]) : timeout }).catch((cause) => {
    throw new Error("The server isn't responding.", { cause });
  });
  if (response.ok) return response.json();
  const message = (await response.text()).trim().slice(0, 400) || `the service responded with status ${response.status}`;
  throw Object.assign(new Error(message), { status: response.status });
}

/** Throttles an expensive task to about 2% of the time. Pass `true` to the returned function to run it immediately. */
export function throttle(task) {
  let due = 0;
  return (now = false) => {
    const startedAt = performance.now();
    if (startedAt < due && !now) return;
    due = Infinity;
    task()
      .catch(() => {}) // the status indicator already reports a lost connection
      .finally(() => {
        due = performance.now() + Math.min(MAX_THROTTLE_MS, Math.max(POLL_INTERVAL_MS, 50 * (performance.now() - startedAt)));
      });
  };
}

/**
 * Polls until the page is closed, pausing while it is hidden.
 *
 * `next()` resolves to an update. `report` is called with the update and `state: "live"`, or with `state: "lost"` and
 * the `error`. `onOverdue` is called if neither happens in time, and the request continues.
 * Returns a function that polls immediately, for use when the filters change.
 */
export function poll(next, report, onOverdue) {
  let delay = POLL_INTERVAL_MS;
  let timer = 0;
  let overdueTimer = null;
  let latestPoll = 0;

  async function pollOnce() {
    const thisPoll = ++latestPoll;
    clearTimeout(timer);
    overdueTimer ??= setTimeout(onOverdue, OVERDUE_MS); // a poll that supersedes another keeps its deadline
    try {
      const update = await next();
      if (thisPoll !== latestPoll) return;
      delay = POLL_INTERVAL_MS;
      report({ ...update, state: "live" });
    } catch (error) {
      if (thisPoll !== latestPoll) return;
      delay = Math.min(MAX_BACKOFF_MS, 2 * delay);
      report({ state: "lost", error });
    }
    clearTimeout(overdueTimer);
    overdueTimer = null;
    if (document.hidden) document.addEventListener("visibilitychange", pollOnce, { once: true });
    else timer = setTimeout(pollOnce, delay);
  }

  pollOnce();
  return pollOnce;
}
