// SPDX-License-Identifier: Apache-2.0
// Draws anew what has changed, and touches nothing else: the focus, a typed text and a selection stay.

import { arrange } from "./dom.js";

const keyOf = (node) => node.dataset?.key || node.id || "";

/** Returns for each child the one that is there already, made equal to it; else the child itself. */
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
 * Makes an element equal to a fresh one.
 *
 * Children with a `data-key` or an id keep their element wherever they move. The others go by their order.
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

/** Makes these the children of an element, in place of equal ones. */
export function renewChildren(element, children) {
  const all = matched(element, children);
  const staying = new Set(all);
  // What goes is removed first, so that nothing that stays has to move: a moved element loses the focus.
  for (const each of [...element.childNodes]) if (!staying.has(each)) each.remove();
  arrange(element, all);
}
