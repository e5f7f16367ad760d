// SPDX-License-Identifier: Apache-2.0
// Requests, logs, metrics and the catalog are pages of their own. The address says which one is shown.

import { at } from "./dom.js";

const PARTS = {
  requests: ["filters", "missing-said", "changes", "overview", "routes", "traces"],
  events: ["filters", "events"],
  metrics: ["metrics"],
  catalog: ["catalog"],
};

/** Shows the parts of the page that the address names. The search finds requests and log events, and shows both. */
export function showPage() {
  // A login link was opened while already logged in. Remove the token so that it isn't shared by accident.
  if (location.hash.startsWith("#token=")) history.replaceState(null, "", location.pathname + location.search);
  const name = location.hash.slice(1);
  if (name === "main" && document.querySelector("nav [aria-current]")) return; // the link that skips the menu
  const page = Object.hasOwn(PARTS, name) ? name : "requests";
  const shown = [...PARTS[page], page === "requests" && at("search-text").value.trim() ? "events" : null];
  for (const part of at("main").children) part.classList.toggle("elsewhere", !shown.includes(part.id));
  for (const link of document.querySelectorAll("nav a")) link.ariaCurrent = link.hash === `#${page}` ? "page" : null;
}

/** Goes to a page, so that the browser's way back leads here. */
export function goTo(hash) {
  if (document.querySelector("nav [aria-current]").hash !== hash) history.pushState(null, "", hash);
  showPage();
}
