// The dialog in which the user chooses a value of a device.

import { get } from "../../lib/api.js";
import { fill, h } from "../../lib/dom.js";
import { checkbox, field, form, input, searchBox } from "../../lib/form.js";
import { number, shorten } from "../../lib/format.js";
import { link } from "../../lib/links.js";
import { DEVICES } from "../../lib/resources.js";
import { button, dialog, errorNotice, muted, row } from "../../lib/ui.js";
import { byImportance, describedValue, isAvailability, orderedValues, shortReading } from "../../lib/values.js";
import { toReading } from "../home/readings.js";
import { loadDevices, rememberDevice } from "./names.js";
import { parseRef } from "./spec.js";

/** @import { Value } from "../../lib/values.js" */
/** @import { ValueRef } from "./spec.js" */
/** @typedef {(ref: ValueRef, settable?: any, described?: Value) => void} Pick */

const MAX_DEVICES = 50;
const MAX_VALUES = 40;
const MAX_READING_CHARS = 20;

/**
 * @param {any} device
 * @param {boolean} isTarget
 * @param {Pick} pick
 * @param {string} text Each of its words must be part of the device's or the value's name.
 */
function deviceChoices(device, isTarget, pick, text) {
  const available = (isTarget ? device.settable : device.values) ?? {};
  const all = Object.keys(available).map((name) => describedValue(device, name));
  // A button that has never been pressed is announced, but has no reading yet.
  const unreported = Object.keys(device.descriptions ?? {})
    .filter((name) => !available[name] && device.settable?.[name]?.kind !== "button")
    .map((name) => describedValue(device, name));
  const ordered = isTarget ? all.sort(byImportance)
    : [...[...orderedValues(device), ...unreported].sort(byImportance), ...all.filter(isAvailability)];
  const values = ordered.filter((value) => {
    const names = `${device.id} ${device.name} ${value.name} ${toReading(device, value).label}`.toLowerCase();
    return text.toLowerCase().split(" ").every((word) => names.includes(word));
  });
  const buttons = values.slice(0, MAX_VALUES).map((described) => {
    const shown = toReading(device, described);
    const { name, label, value } = shown;
    const choice = button(label, () => pick({ device: device.id, value: name }, device.settable?.[name], described));
    choice.title = name;
    const reading = !isTarget && value !== undefined && shorten(shortReading(shown).join(" "), MAX_READING_CHARS);
    if (reading) choice.append(h("strong", null, reading));
    return choice;
  });
  return values.length > 0 && h("fieldset", null, h("legend", null, device.name || device.id),
    row(buttons, values.length > MAX_VALUES && `${number(values.length - MAX_VALUES)} more`));
}

/**
 * @param {boolean} isTarget Offers only the values that can be set.
 * @param {boolean} allowsEach Whether the user can choose the device `*`.
 * @param {Pick} onPick
 */
export function pickValue(isTarget, allowsEach, onPick) {
  const results = h("div", { class: "stack value-picker" });
  const each = checkbox("", "For each device that has the value");
  /** @type {Map<string, any>} The gateway searches only for devices, so values are found among these. */
  const seen = new Map();
  let latestText = "";

  /** @type {Pick} */
  function pick(ref, settable, described) {
    element.close();
    const address = each.querySelector(":checked") ? "*" : ref.device;
    if (seen.has(ref.device)) rememberDevice(address, seen.get(ref.device));
    onPick({ ...ref, device: address }, settable, described);
  }

  /** @param {ValueRef} ref */
  async function pickEntered(ref) {
    await loadDevices([ref.device]);
    pick(ref);
  }

  /** @param {string} text */
  async function search(text) {
    latestText = text;
    const query = { search: text, byArea: true, pageSize: MAX_DEVICES };
    const response = await get(DEVICES, query).catch((error) => error);
    if (text !== latestText) return;
    if (response instanceof Error) return fill(results, errorNotice(response));
    const found = /** @type {any[]} */ (response.devices);
    for (const device of found) seen.set(device.id, device);
    const groups = [...seen.values()].map((device) =>
      deviceChoices(device, isTarget, pick, found.includes(device) ? "" : text));
    const advice = seen.size >= MAX_DEVICES ? "Search for a device's name to find other devices."
      : isTarget ? ["To set other values, set up commands on their ", link("#/inputs", null, "input"), "."]
      : !groups.some(Boolean) && "No device with values was found.";
    fill(results, groups, advice && muted(advice));
  }

  const element = dialog(isTarget ? "Choose the value to set" : "Choose a value", (cancel) => [
    searchBox("Search devices and values", search),
    allowsEach && each,
    results,
    form({ submitText: "Use this name", submit: ({ name }) => pickEntered(parseRef(name.trim())), cancel },
      field("Or enter its name", input("name", "", { required: true, pattern: ".+/.+" }),
        "DEVICE/VALUE, also for a device that has not appeared yet.")),
  ]);
  return search("");
}

/**
 * Shows a chosen value, and opens the dialog again.
 * @param {string} label
 * @param {string} text
 * @param {() => unknown} open
 */
export function pickerField(label, text, open) {
  return h("div", { class: "field rules-wide" },
    h("strong", null, label), button(text, open, { icon: "device", label: `${label}: ${text}` }));
}
