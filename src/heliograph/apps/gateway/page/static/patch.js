// SPDX-License-Identifier: Apache-2.0
// Patches the DOM in place, so that focus, typed text and selections survive a render.

import { arrange } from "./dom.js";

const keyOf = (node) => node.dataset?.key || node.id || "";

/** Maps each new child to a matching existing node, patched to equal it, or to itself if there is none. */
function matched(element, children) {
  const named = new Map();
  const others = [];
  for (const each of element.childNodes) {
    const key = keyOf(each);
    if (key) named.set(key, each);
    else others.push(each);
  }
  let next = 0;
  return children.map((child) => {
    const key = keyOf(child);
    const there = key ? named.get(key) : others[next];
    if (there?.nodeName !== child.nodeName) return child;
    if (!key) next += 1;
    renew(there, child);
    return there;
  });
}

/**
 * Patches an element to equal a newly rendered one.
 *
 * Children with a `data-key` or an id are matched by that key, even if they move. The rest are matched by position.
 */
export function renew(element, fresh) {
  if (element.nodeType === Node.TEXT_NODE) {
    if (element.data !== fresh.data) element.data = fresh.data;
    return;
  }
  for (const { name, value } of fresh.attributes) {
    if (element.getAttribute(name) !== value) element.setAttribute(name, value);
  }
  for (const name of element.getAttributeNames()) if (!fresh.hasAttribute(name)) element.removeAttribute(name);
  renewChildren(element, [...fresh.childNodes]);
}

/** Sets an element's children, reusing the existing nodes that match. */
export function renewChildren(element, children) {
  const all = matched(element, children);
  const staying = new Set(all);
  // Remove nodes first so that the remaining ones don't have to move, because moving an element blurs it.
  for (const each of [...element.childNodes]) if (!staying.has(each)) each.remove();
  arrange(element, all);
}
