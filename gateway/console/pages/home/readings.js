// Shows a value on Home: with a plain label, rounded, and as a switch if it can be switched.

import { get, path } from "../../lib/api.js";
import { setValue } from "../../lib/commands.js";
import { deviceName } from "../../lib/devices.js";
import { h } from "../../lib/dom.js";
import { capitalize, shorten } from "../../lib/format.js";
import { every } from "../../lib/live.js";
import { DEVICES } from "../../lib/resources.js";
import { hasRole } from "../../lib/session.js";
import { toast } from "../../lib/ui.js";
import { describedValue, orderedValues, qualityBadge, readingText, valueFormat } from "../../lib/values.js";
import { PENDING_REFRESH_MS, switchControl } from "../devices/controls.js";

/** @import { Value } from "../../lib/values.js" */
/** @typedef {Value & {isSwitch: boolean}} Reading */
/** @typedef {(device: any, reading: Reading) => HTMLElement} ShowReading */

const MAX_TEXT_CHARS = 40;
/** A longer value takes both columns of its card, so that it does not break inside a word or number. */
const COLUMN_CHARS = 8;
/** Inputs with a `family` store these states as 1 and 0. */
const STATE = /(^|\.)(state|contact|closed|occupancy|output|POWER\d*)$/;
const formatNumber = valueFormat(3, 1);

/**
 * @param {any} device
 * @param {Value} value
 * @returns {Reading}
 */
export function toReading(device, value) {
  const isSwitch = device.settable?.[value.name]?.kind === "boolean";
  const isState = (isSwitch || STATE.test(value.name)) && !value.unit && (value.value === 0 || value.value === 1);
  // Tasmota's `POWER` is the relay, and its `ENERGY.Power` the consumption.
  const words = value.label.replace(/^POWER(?=\d*$)/, "Switch ").replace(/^ENERGY\.|_|\.(?!\d)/g, " ").trim();
  // Units such as `kWh` and `dBm` are not split.
  const spaced = words.replace(/(?<=[a-z]{3})[A-Z](?=[a-z]{2})/g, (letter) => ` ${letter.toLowerCase()}`);
  const label = device.descriptions?.[value.name]?.label ?? capitalize(spaced.replace(/^cpu\b/, "CPU"));
  return { ...value, label, isSwitch, value: isState ? value.value === 1 : value.value };
}

/**
 * The values of a device, and the switches whose state it has not reported.
 * @param {any} device
 */
export function readingsOf(device) {
  const unreported = Object.keys(device.settable ?? {}).filter((name) => !device.values?.[name]);
  return [...orderedValues(device), ...unreported.map((name) => describedValue(device, name))]
    .map((value) => toReading(device, value))
    .filter(({ time, isSwitch }) => time || isSwitch);
}

/**
 * Follows the commands that the user sends, and reports those that fail.
 * @param {AbortSignal} signal
 * @param {() => void} redraw
 * @returns {ShowReading}
 */
export function readingView(signal, redraw) {
  /** @type {Map<string, {url: string, title: string}>} By the URL of the value. */
  const pending = new Map();

  every(PENDING_REFRESH_MS, signal, async () => {
    for (const [key, command] of pending) {
      const { state, reason } = await get(command.url, {}, signal).catch((error) => {
        // The device has been deleted.
        if (error.status === 404) return {};
        throw error;
      });
      if (state === "pending" || pending.get(key) !== command) continue;
      pending.delete(key);
      if (["failed", "unknown"].includes(state)) toast([h("strong", null, command.title), `: ${reason}`], "bad");
      redraw();
    }
  });

  return (device, reading) => {
    const { name, label, value, unit, isSwitch } = reading;
    const target = DEVICES + path`/id:${device.objectId}`;
    const key = target + path`/values/${name}`;
    const title = `${deviceName(device)}: ${label}`;
    const control = isSwitch && hasRole("TIDEGATE_VALUE_SET") ? switchControl(title, async (value) => {
      const { id } = await setValue(key, value);
      pending.set(key, { url: `${target}/commands/${id}`, title });
      redraw();
    }) : null;
    control?.show(value);
    const kind = isSwitch ? "switch" : typeof value;
    const text = shorten(readingText(reading, formatNumber), MAX_TEXT_CHARS);
    // The card of an offline device says that once for all its values.
    const mark = (device.online !== false || reading.quality !== "stale") && qualityBadge(reading);
    const classes = `home-value home-${kind} ${reading.quality ? "doubtful" : ""}`;
    return h("div", { class: classes, "data-key": name, "data-wide": text.length > COLUMN_CHARS },
      h("span", { class: "muted", title: name }, label, mark && [" ", mark]),
      control && h("small", { role: "status" }, pending.has(key) && "Waiting…"),
      control?.element ?? h("strong", null, text, " ", h("small", null, unit)));
  };
}
