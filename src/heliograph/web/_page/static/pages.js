// SPDX-License-Identifier: Apache-2.0
// Client-side routing between the requests, logs, metrics and catalog views, based on the URL fragment.

import { at } from "./dom.js";

const SECTIONS_BY_VIEW = {
  requests: ["filters", "missing-packages", "changes", "overview", "routes", "traces"],
  events: ["filters", "events"],
  metrics: ["metrics"],
  catalog: ["catalog"],
};

/** Shows the sections of the view that the URL names. During a search, the requests view also shows log events. */
export function showPage() {
  // A login link was opened while already logged in. Remove the token so that it isn't shared by accident.
  if (location.hash.startsWith("#token=")) history.replaceState(null, "", location.pathname + location.search);
  const name = location.hash.slice(1);
  if (name === "main" && document.querySelector("nav [aria-current]")) return; // the "Skip to content" link
  const page = Object.hasOwn(SECTIONS_BY_VIEW, name) ? name : "requests";
  const shown = [...SECTIONS_BY_VIEW[page], page === "requests" && at("search-text").value.trim() ? "events" : null];
  for (const part of at("main").children) part.classList.toggle("elsewhere", !shown.includes(part.id));
  for (const link of document.querySelectorAll("nav a")) link.ariaCurrent = link.hash === `#${page}` ? "page" : null;
}

/** Follows a change of the URL's fragment. A login link reloads the page, because the session may have ended. */
export function followHash() {
  if (location.hash.startsWith("#token=")) location.reload();
  else showPage();
}

/** Navigates to a view and adds a history entry, so that the Back button works. */
export function goTo(hash) {
  if (document.querySelector("nav [aria-current]").hash !== hash) history.pushState(null, "", hash);
  showPage();
}
