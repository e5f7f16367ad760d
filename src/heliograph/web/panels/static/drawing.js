// SPDX-License-Identifier: Apache-2.0
// Schedules throttled redraws of the panels whose data has changed.

/**
 * Returns a function to call after each change of the store.
 *
 * Each panel lists the `topics` that it displays and a `pause`, the minimum time between redraws in milliseconds.
 * Lists need a long pause, because they are unreadable if they move constantly.
 */
export function drawing(store, panels) {
  const all = panels.map((each) => ({ ...each, drawn: -Infinity, wanted: false }));
  let planned = false;

  function plan() {
    if (!planned) {
      planned = true;
      requestAnimationFrame(draw);
    }
  }

  function draw(now) {
    planned = false;
    let soonest = Infinity;
    for (const each of all) {
      each.wanted ||= each.topics.some((topic) => store.dirty.has(topic));
      if (!each.wanted) continue;
      const due = each.drawn + each.pause;
      if (due > now) {
        soonest = Math.min(soonest, due - now);
        continue;
      }
      each.wanted = false;
      each.drawn = now;
      each.panel.draw();
    }
    store.dirty.clear();
    if (soonest < Infinity) setTimeout(plan, soonest);
  }

  return plan;
}
