// Reads the fields of a rule, and describes them in words.

import { path, requestExactly } from "../../lib/api.js";
import { RULES } from "../../lib/resources.js";
import { valueText } from "../../lib/values.js";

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
 * @param {string} name
 * @param {AbortSignal} signal
 */
export async function loadSpec(name, signal) {
  const rule = await requestExactly("GET", RULES + path`/${name}`, { signal });
  return { ...rule, name: undefined, self: undefined, status: undefined };
}

/** @param {any} rule */
export function aliasesOf(rule) {
  return Object.keys(rule.values ?? {});
}

/**
 * @param {any} rule
 * @returns {string} The name of the trigger's field. Without one, a rule runs when its values arrive.
 */
export function triggerOf(rule) {
  return ["on", "silent", "at", "every", "when"].find((name) => rule[name] !== undefined) ?? "on";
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

/**
 * @param {string} text
 * @param {string} [device]
 */
export function refText(text, device) {
  return device === undefined ? text : `${device}/${text}`;
}

/** @param {any} source An entry of `values`. */
export function describeValue(source) {
  if (typeof source === "string") return source;
  const { value, device, rate, increase, integrate } = source;
  const options = [rate && `change per ${rate}`, increase && "increase today", integrate && "times hours today"];
  return [refText(value, device), ...options].filter(Boolean).join(", ");
}

/** @param {any} rule */
export function describeTrigger(rule) {
  const trigger = triggerOf(rule);
  const start = {
    when: `When ${rule.when}`,
    on: `When ${[rule.on ?? aliasesOf(rule)].flat().join(" or ")} arrives`,
    silent: `When nothing arrives for ${rule.silent}`,
    at: `At ${rule.at}`,
    every: `Every ${rule.every}`,
  }[trigger];
  return [
    start,
    rule.days && ` on ${rule.days.join(", ")}`,
    trigger !== "when" && rule.when && `, if ${rule.when}`,
    rule.for && ` for ${rule.for}`,
    rule.until && `, until ${rule.until}`,
  ].filter(Boolean).join("");
}

/**
 * @param {{kind: string, target?: string, value?: any}} action As in a firing.
 */
export function describeEffect({ kind, target, value = "" }) {
  const text = valueText(value);
  return {
    set: `Set ${target} to ${text}`,
    store: `Store ${text} as ${target}`,
    publish: `Publish ${text} on ${target}`,
    alarm: `Alarm: ${text}`,
    clearAlarm: "Clear the alarm",
    event: `Event: ${text}`,
  }[kind] ?? kind;
}

/** @param {any} action As in a rule. */
export function describeAction(action) {
  const kind = kindOfAction(action);
  const { to, compute, payload, alarm, event, after, enforce, refresh, lease } = action;
  const value = kind === "publish" ? payload : to ?? compute ?? alarm ?? event ?? "the plugin's value";
  const text = describeEffect({ kind, target: refText(action[kind], action.device), value });
  const upkeep = [enforce && "enforced", refresh && `refreshed every ${refresh}`, lease && `with a lease of ${lease}`];
  return [text, after && `after ${after}`, ...upkeep].filter(Boolean).join(", ");
}
