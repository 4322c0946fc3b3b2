// Names plugins and their kinds.

import { path } from "../../lib/api.js";
import { h } from "../../lib/dom.js";

/**
 * @param {any} plugin
 * @returns {string} The kind of its latest version.
 */
export function worldOf(plugin) {
  return plugin.world ?? plugin.versions.at(-1)?.world;
}

/** @param {{plugin: string, version?: number}} use */
export function pluginLink({ plugin, version }) {
  return h("a", { href: path`#/plugins/${plugin}` }, version ? `${plugin} v${version}` : plugin);
}

/**
 * @param {any} subscription
 * @returns {any[]} Its filters and transforms, in the order in which they run.
 */
export function pluginsOf({ tidegate }) {
  return [...(tidegate?.filters ?? []), ...(tidegate?.transforms ?? [])];
}

/** @param {{faults?: Record<string, number>}} [usage] */
export function faultCount(usage) {
  return Object.values(usage?.faults ?? {}).reduce((sum, faults) => sum + faults, 0);
}
