// Builds elements. Strings always become text nodes, so nothing that a device or user wrote is parsed as markup.

/** @typedef {Node | string | number | null | undefined | false} Leaf */
/** @typedef {Leaf | (Leaf | Leaf[])[]} Child */
/**
 * Attributes by their HTML names. `onclick` and the like add listeners. `true` sets an empty attribute, and `false`,
 * `null` and `undefined` set none.
 * @typedef {Record<string, string | number | boolean | null | undefined | ((event: any) => unknown)>} Attributes
 */

const DIRECTION_OVERRIDE = /([\u202d\u202e])/;

const MAX_OVERRIDES = 100;

/**
 * A direction override would reverse the rest of the text, such as the line number after a script's error. In a span of
 * its own it has no effect, because the style sheet isolates spans.
 * @param {string} text
 */
function containOverrides(text) {
  const parts = text.split(DIRECTION_OVERRIDE);
  // So many elements would slow the page down.
  if (parts.length === 1 || parts.length > 2 * MAX_OVERRIDES + 1) return text;
  const span = document.createElement("span");
  span.append(...parts.map((part, index) =>
    index % 2 === 0 ? part : Object.assign(document.createElement("span"), { textContent: part })));
  return span;
}

/**
 * @param {Element} parent
 * @param {Child[]} children
 * @returns {(Node | string)[]}
 */
function toNodes(parent, children) {
  const takesOnlyText = parent instanceof SVGElement || ["textarea", "option"].includes(parent.localName);
  return children.flat(2).flatMap((child) => {
    if (child === null || child === undefined || child === false) return [];
    if (child instanceof Node) return child;
    return takesOnlyText ? String(child) : containOverrides(String(child));
  });
}

/**
 * @template {Element} E
 * @param {E} element
 * @param {Attributes | null} attributes
 * @param {Child[]} children
 */
function populate(element, attributes, children) {
  for (const [name, value] of Object.entries(attributes ?? {})) {
    if (typeof value === "function") element.addEventListener(name.slice(2), value);
    else if (value === true) element.setAttribute(name, "");
    else if (value !== false && value !== null && value !== undefined) element.setAttribute(name, String(value));
  }
  element.append(...toNodes(element, children));
  return element;
}

/**
 * Creates an HTML element.
 * @template {keyof HTMLElementTagNameMap} T
 * @param {T} tag
 * @param {Attributes | null} [attributes]
 * @param {Child[]} children
 */
export function h(tag, attributes = null, ...children) {
  return populate(document.createElement(tag), attributes, children);
}

/**
 * Creates an SVG element.
 * @template {keyof SVGElementTagNameMap} T
 * @param {T} tag
 * @param {Attributes | null} [attributes]
 * @param {Child[]} children
 */
export function svg(tag, attributes = null, ...children) {
  return populate(document.createElementNS("http://www.w3.org/2000/svg", tag), attributes, children);
}

/**
 * Isolates a name inside a sentence, so that right-to-left text cannot reorder the words around it.
 * @param {string} text
 */
export function isolate(text) {
  return h("bdi", null, text);
}

const FOCUSABLE = "a[href], button, input, select, textarea, summary, [tabindex]";

/**
 * Replaces the children of an element. If one of them has the keyboard focus, it passes to its replacement.
 * @param {Element} parent
 * @param {Child[]} children
 */
export function fill(parent, ...children) {
  const focused = document.activeElement;
  const focusable = () => /** @type {HTMLElement[]} */ ([...parent.querySelectorAll(FOCUSABLE)]);
  const index = parent.contains(focused) ? focusable().findIndex((element) => element === focused) : -1;
  parent.replaceChildren(...toNodes(parent, children));
  if (index < 0 || !focused) return;
  const candidates = focusable();
  const href = focused.getAttribute("href");
  const isSame = (/** @type {Element} */ element) =>
    element === focused || (href !== null && element.getAttribute("href") === href);
  (candidates.find(isSame) ?? candidates[Math.min(index, candidates.length - 1)])?.focus({ preventScroll: true });
}

let lastId = 0;

/** Returns an id that no other element has. */
export function uniqueId() {
  return `id${++lastId}`;
}
