// Links that lead only to pages that the user may open.

import { h } from "./dom.js";
import { SECTIONS } from "./sections.js";
import { isAllowed } from "./shell.js";

/** @import { Attributes, Child } from "./dom.js" */

/** @param {string} address */
export function mayOpen(address) {
  const segment = address.split(/[/?]/)[1];
  return SECTIONS.some((section) => section.segment === segment && isAllowed(section));
}

/**
 * A link, or only its content if there is no page that the user may open.
 * @param {string} address
 * @param {Attributes | null} attributes
 * @param {Child[]} children
 */
export function link(address, attributes, ...children) {
  return mayOpen(address) ? h("a", { href: address, ...attributes }, ...children) : h("span", attributes, ...children);
}
