// What people call the devices and values that rules address. An unknown device keeps its address.

import { get, path } from "../../lib/api.js";
import { deviceName } from "../../lib/devices.js";
import { DEVICES } from "../../lib/resources.js";
import { hasRole } from "../../lib/session.js";
import { describedValue, valueText } from "../../lib/values.js";
import { addressOf, refsOf, sourceRef } from "./spec.js";

/** @import { Settable } from "../../lib/commands.js" */
/** @import { ValueRef } from "./spec.js" */

/** Each device takes a request. */
const MAX_DEVICES = 300;
const EACH_DEVICE = { name: "Each device" };

/** @type {Map<string, any>} By address. `null` is a device that was not found. */
const devices = new Map([["*", EACH_DEVICE]]);

/** Call this for each page, because names change. */
export function forgetDevices() {
  devices.clear();
  devices.set("*", EACH_DEVICE);
}

/**
 * @param {string[]} addresses
 * @param {AbortSignal} [signal]
 */
export async function loadDevices(addresses, signal) {
  if (!hasRole("INVENTORY_READ")) return;
  const missing = [...new Set(addresses)].filter((address) => address && !devices.has(address));
  await Promise.all(missing.slice(0, Math.max(MAX_DEVICES - devices.size, 0)).map(async (address) => {
    const device = await get(DEVICES + path`/${address}`, {}, signal).catch(() => null);
    if (!signal?.aborted) devices.set(address, device);
  }));
}

/**
 * @param {any[]} rules
 * @param {AbortSignal} [signal]
 */
export function loadDevicesOf(rules, signal) {
  return loadDevices(rules.flatMap(refsOf).map(({ device }) => device), signal);
}

/**
 * @param {string} address With `*`, the device is an example of all.
 * @param {any} device
 */
export function rememberDevice(address, device) {
  if (address !== "*") return void devices.set(address, device);
  const known = devices.get("*");
  const merged = ["settable", "descriptions"].map((key) => [key, { ...known[key], ...device[key] }]);
  devices.set("*", { ...known, ...Object.fromEntries(merged) });
}

/** @param {string} address */
export function deviceTitle(address) {
  const device = devices.get(address);
  return device ? deviceName(device) : address;
}

/** @param {ValueRef} ref */
export const describedOf = ({ device, value }) => describedValue(devices.get(device) ?? {}, value);

/**
 * Guesses whether a value is the last press of a button.
 * @param {ValueRef} ref
 */
export function isPress(ref) {
  const { name, label, value = "" } = describedOf(ref);
  return typeof value === "string" && /(^|[._ ])(action|click|event)$/im.test(`${name}\n${label}`);
}

/** @param {ValueRef} ref */
export const isText = (ref) => isPress(ref) || typeof describedOf(ref).value === "string";

/**
 * The words that the pages show for on and off, such as Wet and Dry, if the value has its own.
 * @param {ValueRef} ref
 * @returns {[literal: string, word: string][]}
 */
export function stateWords(ref) {
  const described = describedOf(ref);
  if (!described.onLabel || isText(ref)) return [];
  return [["on", valueText(true, described)], ["off", valueText(false, described)]];
}

/** @param {ValueRef} ref */
export function valueLabel({ device: address, value }) {
  const device = devices.get(address);
  return device ? describedValue(device, value).label : value;
}

/**
 * Such as `Fan: Switch`.
 * @param {ValueRef} ref
 */
export function valueTitle(ref) {
  return devices.get(ref.device) ? `${deviceTitle(ref.device)}: ${valueLabel(ref)}` : addressOf(ref);
}

/**
 * @param {any} rule
 * @param {string} alias One that is not in the rule's `values` stays as it is.
 */
export function aliasTitle(rule, alias) {
  const source = rule.values?.[alias];
  if (!source) return alias;
  const { rate, increase, integrate } = source;
  const use = (rate && `change per ${rate}`) || (increase && "increase today") || (integrate && "times hours today");
  return valueTitle(sourceRef(source)) + (use ? ` (${use})` : "");
}

/**
 * A reading, in the device's own word for on or off.
 * @param {ValueRef} ref
 * @param {any} value
 */
export const valueWord = (ref, value) => valueText(value, describedOf(ref));

/**
 * @param {ValueRef} ref
 * @returns {Settable | undefined}
 */
export const settableOf = ({ device, value }) => devices.get(device)?.settable?.[value];

/**
 * The texts that a value is known to take, such as the last press of a button.
 * @param {ValueRef} ref
 * @returns {string[]}
 */
export function knownTexts(ref) {
  const current = describedOf(ref).value;
  return settableOf(ref)?.choices ?? (current && typeof current === "string" ? [current] : []);
}

/**
 * Replaces the rule's addresses in a problem or a warning of the gateway.
 * @param {string} text
 * @param {any} rule
 */
export function withNames(text, rule) {
  // `plug/POWER` is also the start of `plug/POWER2`.
  const refs = refsOf(rule).sort((a, b) => addressOf(b).length - addressOf(a).length);
  let named = text;
  for (const ref of refs) {
    named = named.replaceAll(addressOf(ref), () => valueTitle(ref));
    const unreported = `'${ref.device}' has not reported`;
    named = named.replaceAll(`${unreported} '${ref.value}'`, () => `${unreported} '${valueLabel(ref)}'`);
  }
  for (const ref of refs) {
    named = named.replaceAll(`device '${ref.device}'`, () => `device '${deviceTitle(ref.device)}'`);
  }
  return named;
}
