// SPDX-License-Identifier: Apache-2.0
// Schedules throttled redraws of the panels whose data has changed.

/**
 * Returns a function to call after each change of the store.
 *
 * Each panel lists the `topics` that it displays and an `interval`, the minimum time between redraws in milliseconds.
 * Lists need a long interval, because they are unreadable if they move constantly.
 */
export function createRedrawScheduler(store, panels) {
  const entries = panels.map((entry) => ({ ...entry, drawnAt: -Infinity, isOutdated: false }));
  let isScheduled = false;

  function schedule() {
    if (!isScheduled) {
      isScheduled = true;
      requestAnimationFrame(draw);
    }
  }

  function draw(now) {
    isScheduled = false;
    let nextDelay = Infinity;
    for (const entry of entries) {
      entry.isOutdated ||= entry.topics.some((topic) => store.dirty.has(topic));
      if (!entry.isOutdated) continue;
      const due = entry.drawnAt + entry.interval;
      if (due > now) {
        nextDelay = Math.min(nextDelay, due - now);
        continue;
      }
      entry.isOutdated = false;
      entry.drawnAt = now;
      entry.panel.draw();
    }
    store.dirty.clear();
    if (nextDelay < Infinity) setTimeout(schedule, nextDelay);
  }

  return schedule;
}
