// Reads the fields of a rule.

import { path, requestExactly } from "../../lib/api.js";
import { RULES } from "../../lib/resources.js";

/** @typedef {{device: string, value: string}} ValueRef */

/** @type {Record<string, string>} */
export const ACTION_TITLES = {
  set: "Set a value",
  alarm: "Raise an alarm",
  publish: "Publish a message",
  store: "Store a value",
  event: "Record an event",
};

/**
 * The units of a rule, with those that its status says it has taken from first readings.
 * @param {any} rule
 * @returns {Record<string, string> | undefined}
 */
export const unitsOf = (rule) => (rule.status?.units ? { ...rule.units, ...rule.status.units } : rule.units);

/**
 * @param {string} name
 * @param {AbortSignal} [signal]
 */
export async function loadSpec(name, signal) {
  const rule = await requestExactly("GET", RULES + path`/${name}`, { signal });
  return { ...rule, units: unitsOf(rule), name: undefined, self: undefined, status: undefined };
}

/** @param {any} rule */
export function aliasesOf(rule) {
  return Object.keys(rule.values ?? {});
}

/**
 * @param {any} rule
 * @returns {string} The name of the trigger's field, or `manual`. Rules that only compute, and plugins, imply `on`.
 */
export function triggerOf(rule) {
  const field = ["on", "silent", "at", "every", "when"].find((name) => rule[name] !== undefined);
  const onlyStores = (rule.then ?? []).every((/** @type {any} */ action) => "store" in action);
  return field ?? (aliasesOf(rule).length > 0 && onlyStores ? "on" : "manual");
}

/** @param {any} action */
export function kindOfAction(action) {
  return Object.keys(ACTION_TITLES).find((kind) => kind in action) ?? "set";
}

/**
 * @param {string} text `DEVICE/VALUE`, or only the value's name if there is a `device`.
 * @param {string} [device]
 * @returns {ValueRef}
 */
export function parseRef(text, device) {
  if (device !== undefined) return { device, value: text };
  const slash = text.lastIndexOf("/");
  return { device: text.slice(0, Math.max(slash, 0)), value: text.slice(slash + 1) };
}

/**
 * The fields that name a value. A name with a slash needs two.
 * @param {string} key
 * @param {ValueRef} ref
 */
export function refFields(key, { device, value }) {
  return value.includes("/") ? { [key]: value, device } : { [key]: `${device}/${value}`, device: undefined };
}

/** @param {ValueRef} ref */
export const addressOf = ({ device, value }) => `${device}/${value}`;

/** @param {any} source An entry of `values`. */
export function sourceRef(source) {
  return typeof source === "string" ? parseRef(source) : parseRef(source.value, source.device);
}

/** @param {any} action A `set` or a `store`. */
export const targetRef = (action) => parseRef(action.set ?? action.store, action.device);

/**
 * @param {any} rule
 * @returns {any[]}
 */
export function actionsOf(rule) {
  return [...rule.then ?? [], ...rule.else ?? [], ...Object.values(rule.actions ?? {})];
}

/**
 * The alias of an action's target, if the action sets it to the opposite.
 * @param {any} rule
 * @param {any} action
 */
export function toggledAlias(rule, action) {
  return aliasesOf(rule).find((alias) => action.set && action.compute === `!${alias}` &&
    addressOf(sourceRef(rule.values[alias])) === addressOf(targetRef(action)));
}

/**
 * The aliases that may trigger a rule. A value that it toggles would make it loop.
 * @param {any} rule
 */
export function inputAliases(rule) {
  return aliasesOf(rule).filter((alias) => !actionsOf(rule).some((action) => toggledAlias(rule, action) === alias));
}

/**
 * @param {string | undefined} source
 * @param {string} alias
 */
export const mentions = (source, alias) => source?.split(/\W/).includes(alias);

/**
 * The values that a rule reads and writes.
 * @param {any} rule
 */
export function refsOf(rule) {
  const targets = actionsOf(rule).filter((action) => action.set || action.store).map(targetRef);
  return [...Object.values(rule.values ?? {}).map(sourceRef), ...targets];
}
