// SPDX-License-Identifier: Apache-2.0
// Patches the DOM in place, so that focus, typed text and selections survive a render.

import { arrange } from "./dom.js";

const keyOf = (node) => node.dataset?.key || node.id || "";

/** Maps each new child to a matching existing node, patched to equal it, or to itself if there is none. */
function matchChildren(element, children) {
    const nodesByKey = new Map();
    const unkeyedNodes = [];
    for (const node of element.childNodes) {
        const key = keyOf(node);
        if (key) nodesByKey.set(key, node);
        else unkeyedNodes.push(node);
    }
    let next = 0;
    return children.map((child) => {
        const key = keyOf(child);
        const existing = key ? nodesByKey.get(key) : unkeyedNodes[next];
        if (existing?.nodeName !== child.nodeName) return child;
        if (!key) next += 1;
        patchElement(existing, child);
        return existing;
    });
}

/**
 * Patches an element to equal a newly rendered one.
 *
 * Children with a `data-key` or an id are matched by that key, even if they move. The rest are matched by position.
 */
export function patchElement(element, rendered) {
    if (element.nodeType === Node.TEXT_NODE) {
        if (element.data !== rendered.data) element.data = rendered.data;
        return;
    }
    for (const { name, value } of rendered.attributes) {
        if (element.getAttribute(name) !== value) element.setAttribute(name, value);
    }
    for (const name of element.getAttributeNames()) if (!rendered.hasAttribute(name)) element.removeAttribute(name);
    patchChildren(element, [...rendered.childNodes]);
}

/** Sets an element's children, reusing the existing nodes that match. */
export function patchChildren(element, children) {
    const nodes = matchChildren(element, children);
    const retained = new Set(nodes);
    // Remove nodes first so that the remaining ones don't have to move, because moving an element blurs it.
    for (const node of [...element.childNodes]) if (!retained.has(node)) node.remove();
    arrange(element, nodes);
}
