// Updates elements in place, so that the focus, a text selection and a click in progress survive each update.

import { fill, h } from "./dom.js";

/** @import { Child } from "./dom.js" */

/** @type {WeakMap<Node, {show: (state: any) => void, state: unknown}>} */
const stateful = new WeakMap();

/**
 * Marks an element that has a state of its own, such as a slider that is being dragged. `patch` does not change it, but
 * passes it the `state` of the element that would replace it.
 * @template State
 * @param {HTMLElement} element
 * @param {(state: State) => void} show
 * @param {State} state
 */
export function keepState(element, show, state) {
  stateful.set(element, { show, state });
  show(state);
  return element;
}

/**
 * Elements with different links or keys stand for different things.
 * @param {Node} node
 */
function identity(node) {
  if (!(node instanceof Element)) return node.nodeName;
  return JSON.stringify([node.nodeName, node.getAttribute("href"), node.getAttribute("data-key")]);
}

/**
 * @param {Element} parent
 * @param {Node[]} wanted
 */
function patchChildren(parent, wanted) {
  const unused = [...parent.childNodes];
  const children = wanted.map((node) => {
    const index = unused.findIndex((old) => identity(old) === identity(node));
    if (index < 0) return node;
    const [old] = unused.splice(index, 1);
    if (stateful.has(old)) {
      stateful.get(old)?.show(stateful.get(node)?.state);
    } else if (old instanceof Element && node instanceof Element) {
      // The user decides whether details are open, and a button is busy until its action ends.
      for (const name of old.getAttributeNames()) {
        if (name !== "open" && name !== "aria-busy" && !node.hasAttribute(name)) old.removeAttribute(name);
      }
      for (const { name, value } of node.attributes) {
        if (old.getAttribute(name) !== value) old.setAttribute(name, value);
      }
      patchChildren(old, [...node.childNodes]);
    } else if (old.nodeValue !== node.nodeValue) {
      old.nodeValue = node.nodeValue;
    }
    return old;
  });
  const isSame = (/** @type {Node} */ node, /** @type {number} */ index) => node === parent.childNodes[index];
  if (unused.length > 0 || !children.every(isSame)) fill(parent, children);
}

/**
 * Like `fill`, but keeps the elements that are already there, with their listeners.
 * @param {Element} parent
 * @param {Child[]} children
 */
export function patch(parent, ...children) {
  patchChildren(parent, [...h("div", null, ...children).childNodes]);
}
