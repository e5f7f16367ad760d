// SPDX-License-Identifier: Apache-2.0
// DOM helpers. Strings are only ever inserted as text nodes, so data from a device, library or collector can't inject
// markup. The page's Content-Security-Policy enforces this.

const SVG = "http://www.w3.org/2000/svg";

function fill(element, attributes, children) {
  for (const [name, value] of Object.entries(attributes ?? {})) {
    if (value === null || value === undefined || value === false) continue;
    if (name.startsWith("on")) element.addEventListener(name.slice(2), value);
    else element.setAttribute(name, value === true ? "" : value);
  }
  element.append(...children.flat(Infinity).filter((child) => child !== null && child !== undefined && child !== false));
  return element;
}

/** Creates an HTML element: `h("p", {class: "note"}, "text", child)`. */
export function h(tag, attributes, ...children) {
  return fill(document.createElement(tag), attributes, children);
}

/** Creates an SVG element. */
export function s(tag, attributes, ...children) {
  return fill(document.createElementNS(SVG, tag), attributes, children);
}

/** Converts a string to nodes, rendering text between backticks as code. */
export function prose(text) {
  return text.split("`").map((part, index) => (index % 2 ? h("code", {}, part) : part));
}

/** Renders a name such as `GET /api/projects/{id}/bills`, which wraps before a slash if it doesn't fit. */
export function routeName(name) {
  return h("span", { class: "what" }, name.split(/(?=\/)/).map((part) => [h("wbr"), part]));
}

/** Resolves a path relative to the page, without any credentials in the page's URL, which `fetch` would reject. */
export function address(name) {
  return new URL(name, location.origin + location.pathname).href;
}

export function at(id) {
  return document.getElementById(id);
}

/** Sets an element's text only if it differs, which avoids needless layout and screen reader announcements. */
export function say(element, text) {
  if (element.textContent !== text) element.textContent = text;
}

/** Makes `children` the container's children, in order, moving only those that are out of place. */
export function arrange(container, children) {
  let current = container.firstChild;
  for (const child of children) {
    if (child === current) current = current.nextSibling;
    else container.insertBefore(child, current);
  }
  while (current !== null) {
    const next = current.nextSibling;
    current.remove();
    current = next;
  }
}

/** Caches elements by key. `get(key, data)` creates missing ones, and `sweep` evicts those unused since the last sweep. */
export class ElementCache {
  constructor(create) {
    this.create = create;
    this.elements = new Map();
    this.used = new Set();
  }

  get(key, ...rest) {
    this.used.add(key);
    let element = this.elements.get(key);
    if (element === undefined) {
      element = this.create(key, ...rest);
      this.elements.set(key, element);
    }
    return element;
  }

  sweep() {
    for (const key of this.elements.keys()) if (!this.used.has(key)) this.elements.delete(key);
    this.used.clear();
  }
}

/** Lets the arrow keys, Home and End move the focus in a container. It is a single tab stop unless its items are summaries. */
export function walkable(container, selector) {
  container.addEventListener("keydown", (event) => {
    const items = [...container.querySelectorAll(selector)];
    const focusedIndex = items.indexOf(document.activeElement);
    if (focusedIndex < 0) return;
    if (event.key === "Tab" && selector !== "summary") {
      items.at(event.shiftKey ? 0 : -1).focus({ preventScroll: true }); // the browser then tabs out from there
      return;
    }
    const targetIndex = { ArrowDown: focusedIndex + 1, ArrowUp: focusedIndex - 1, Home: 0, End: items.length - 1 }[event.key];
    if (targetIndex === undefined) return;
    event.preventDefault();
    items[Math.max(0, Math.min(items.length - 1, targetIndex))].focus();
  });
}

const CAN_HOVER = matchMedia("(hover: hover)");

/**
 * Returns whether the user is hovering over a container or has keyboard focus in it, in which case its items must not
 * move. Focus that remains after a click doesn't count.
 */
export function isInteracting(container) {
  return (CAN_HOVER.matches && container.matches(":hover")) || container.querySelector(":focus-visible") !== null;
}
