// Names, lists and configures plugins.

import { path, send } from "./api.js";
import { h } from "./dom.js";
import { PLUGINS } from "./resources.js";

/** @typedef {{plugin: string, version?: number, settings?: any}} PluginUse As in an input or a subscription. */

export const ON_FAULT = /** @type {Record<string, string>} */ ({
  "set-aside": "Set the message aside, and continue",
  hold: "Hold the device's messages until the plugin works",
  drop: "Drop the message",
  pass: "Skip the plugin",
});

/** A queue in memory cannot keep a message on which a plugin has failed. */
export const ON_FAULT_IN_MEMORY = /** @type {Record<string, string>} */ ({ drop: ON_FAULT.drop, pass: ON_FAULT.pass });

export const BUILT_IN_DESCRIPTIONS = /** @type {Record<string, string>} */ ({
  threshold: "Forwards values above or below a limit.",
  deadband: "Forwards values that changed by more than a band.",
  "rate-limit": "Forwards one message per device in a set time.",
  sampling: "Forwards every nth message of a device.",
  geofence: "Forwards positions inside or outside a fence.",
  "unit-conversion": "Converts a value to another unit.",
  window: "Emits the mean, minimum, maximum and count per time window.",
  "fragments-to-copy": "Keeps only the fragments that the subscription names. It has no settings.",
  "type-filter": "Forwards the selected types.",
  json: "Reads the values in a JSON payload.",
  discovery: "Reads the announcements and states of discovered devices.",
  sparkplug: "Reads the edge nodes and devices of Sparkplug B.",
  senml: "Reads SenML in JSON (RFC 8428).",
  modbus: "Reads and sets the registers of Modbus equipment.",
  opcua: "Reads and sets the nodes of an OPC UA server.",
  sunspec: "Finds the values of SunSpec inverters, meters and batteries.",
  p1: "Reads the P1 port of a DSMR smart meter.",
  "ngsi-metadata": "Changes the metadata that is sent with NGSI-LD notifications.",
});

/**
 * @param {any} plugin
 * @returns {string} The kind of its latest version.
 */
export function worldOf(plugin) {
  return plugin.world ?? plugin.versions.at(-1)?.world;
}

/** @param {PluginUse} use */
export function describeUse({ plugin, version }) {
  return version ? `${plugin} v${version}` : plugin;
}

/** @param {PluginUse} use */
export function pluginLink(use) {
  return h("a", { href: path`#/plugins/${use.plugin}` }, describeUse(use));
}

/**
 * The plugins of these kinds that a user can choose. Fields of a subscription or an input imply the others.
 * @param {any[]} plugins
 * @param {string[]} worlds
 * @param {string} [chosen] Is never left out.
 */
export function choicesOf(plugins, worlds, chosen) {
  const implied = ["type-filter", "fragments-to-copy", "discovery", "sparkplug"];
  return plugins.filter((plugin) =>
    worlds.includes(worldOf(plugin)) && (plugin.name === chosen || !implied.includes(plugin.name)));
}

/**
 * @param {string} name
 * @param {number | string} version
 * @param {AbortSignal} [signal]
 */
export function fetchPluginFile(name, version, signal) {
  return send("GET", PLUGINS + path`/${name}/versions/${version}/wasm`, { signal, headers: { Accept: "*/*" } });
}

/** @param {{faults?: Record<string, number>}} [usage] */
export function faultCount(usage) {
  return Object.values(usage?.faults ?? {}).reduce((sum, faults) => sum + faults, 0);
}

/**
 * The filters and transforms of a subscription or an output, in the order in which they run.
 * @param {any} selector
 * @returns {{place: string, index: number, use: PluginUse}[]}
 */
export function stepsOf(selector) {
  return ["filters", "transforms"].flatMap((name) =>
    /** @type {PluginUse[]} */ ((selector.tidegate ?? selector)[name] ?? [])
      .map((use, index) => ({ place: `${name}[${index}]`, index, use })));
}

/**
 * Lists the numbers in a JSON value, with the keys that lead to each.
 * @param {unknown} value
 * @param {string[]} path
 * @returns {{path: string[], value: number}[]}
 */
export function findNumbers(value, path = []) {
  if (typeof value === "number") return [{ path, value }];
  if (typeof value !== "object" || value === null || path.length > 8) return [];
  return Object.entries(value).flatMap(([key, inner]) => findNumbers(inner, [...path, key]));
}

/**
 * Returns the name and the number of the first value in a measurement.
 * @param {unknown} body
 */
export function firstValue(body) {
  const found = findNumbers(body).find(({ path }) => path.length === 3 && path[2] === "value");
  if (!found) return undefined;
  const [fragment, series] = found.path;
  return { name: fragment === series ? series : `${fragment}.${series}`, number: found.value };
}

/**
 * Settings with which a built-in plugin does something visible to this sample, or to a temperature.
 * @param {string} plugin
 * @param {any} [message]
 * @param {string} [filter]
 */
export function exampleSettings(plugin, message, filter = "") {
  const { name: value, number } = firstValue(message?.body) ?? { name: "temperature", number: 20 };
  return {
    json: { device: /[+#]/.test(filter) ? "{1}" : "{topic}" },
    threshold: { value, above: number },
    deadband: { value, band: 1 },
    "rate-limit": { seconds: 60 },
    sampling: { every: 10 },
    geofence: { latitude: "lat", longitude: "lng", circle: { lat: 48.86, lng: 2.35, meters: 500 }, pass: "inside" },
    "unit-conversion": { value, factor: 1.8, offset: 32, unit: "F" },
    window: { seconds: 60 },
  }[plugin];
}
