// Shows a value on Home: rounded, and with a control if it can be set.

import { get, path } from "../../lib/api.js";
import { setValue } from "../../lib/commands.js";
import { deviceName } from "../../lib/devices.js";
import { fill, h } from "../../lib/dom.js";
import { shorten } from "../../lib/format.js";
import { every } from "../../lib/live.js";
import { keepState } from "../../lib/patch.js";
import { DEVICES } from "../../lib/resources.js";
import { hasRole } from "../../lib/session.js";
import { toast } from "../../lib/ui.js";
import { describedValue, orderedValues, qualityBadge, shortReading, withState } from "../../lib/values.js";
import { PENDING_REFRESH_MS } from "../devices/controls.js";
import { controlKind, createControl, sliderControl } from "../devices/widgets.js";

/** @import { Value } from "../../lib/values.js" */
/** @typedef {Value & {control?: string}} Reading `control` is one of `CONTROLS`. */
/** @typedef {(device: any, reading: Reading, age?: HTMLElement | false) => HTMLElement} ShowReading */

/** The controls that Home has, in the order of a card. Fields are only on the device's page. */
export const CONTROLS = ["switch", "slider", "colour", "choice", "button"];
const REPORT_WAIT_MS = 10_000;
const MAX_TEXT_CHARS = 40;
/** A longer value takes both columns of its card, so that it does not break inside a word or number. */
const COLUMN_CHARS = 8;

/**
 * @param {any} device
 * @param {Value} value
 * @returns {Reading}
 */
export function toReading(device, value) {
  const settable = device.settable?.[value.name];
  const kind = settable && controlKind(settable, value);
  const isShown = kind === "switch" || (CONTROLS.includes(kind) && hasRole("TIDEGATE_VALUE_SET"));
  return { ...withState(device, value), control: isShown ? kind : undefined };
}

/**
 * The values of a device, and the controls whose value it has not reported.
 * @param {any} device
 */
export function readingsOf(device) {
  const unreported = Object.keys(device.settable ?? {}).filter((name) => !device.values?.[name]);
  return [...orderedValues(device), ...unreported.map((name) => describedValue(device, name))]
    .map((value) => toReading(device, value))
    .filter(({ time, control }) => time || control);
}

/**
 * @param {Value} reading
 * @param {import("../../lib/commands.js").Settable} [settable]
 */
function readout(reading, { max = 0, unit: settableUnit } = { kind: "" }) {
  const { name, value, unit = settableUnit } = reading;
  // Lamps count to 254 or 255, which means nothing to people.
  const isLevel = name.includes("brightness") && typeof value === "number" && !unit && max > 100;
  const [text, shownUnit] = isLevel ? [String(Math.round(value / max * 100)), "%"] : shortReading({ ...reading, unit });
  return { text: shorten(text, MAX_TEXT_CHARS), unit: h("small", null, shownUnit) };
}

/**
 * Returns an element that keeps its state while the page is redrawn.
 * @param {string} title
 * @param {import("../../lib/commands.js").Settable} settable
 * @param {Reading} reading
 * @param {import("../devices/widgets.js").SetValue} set
 */
function controlElement(title, settable, reading, set) {
  const number = reading.control === "slider" && h("strong");
  const { element, show } = number
    ? sliderControl(title, settable, set, (value) => {
      const { text, unit } = readout({ ...reading, value: /** @type {number} */ (value) }, settable);
      fill(number, text, " ", unit);
    })
    : createControl(title, settable, reading, set);
  const key = JSON.stringify([title, settable, reading.unit, reading.onLabel]);
  return keepState(h("div", { class: "home-widget", "data-key": key }, number, element), show, reading.value);
}

/**
 * Follows the commands that the user sends, and reports those that fail.
 * @param {AbortSignal} signal
 * @param {() => void} redraw
 * @returns {ShowReading}
 */
export function readingView(signal, redraw) {
  /** @type {Map<string, {url: string, title: string, value: any}>} By the URL of the value. */
  const pending = new Map();
  /**
   * The result of a command can arrive before the report that has confirmed it. `time` is that of the older report.
   * @type {Map<string, {value: any, until: number, time?: string}>}
   */
  const confirmed = new Map();

  every(PENDING_REFRESH_MS, signal, async () => {
    for (const [key, command] of pending) {
      const { state, reason } = await get(command.url, {}, signal).catch((error) => {
        // The device has been deleted.
        if (error.status === 404) return {};
        throw error;
      });
      if (state === "pending" || pending.get(key) !== command) continue;
      pending.delete(key);
      if (state === "confirmed") confirmed.set(key, { value: command.value, until: Date.now() + REPORT_WAIT_MS });
      if (["failed", "unknown"].includes(state)) toast([h("strong", null, command.title), `: ${reason}`], "bad");
      redraw();
    }
  });

  return (device, reading, age) => {
    const { name, label, value, control } = reading;
    const settable = device.settable?.[name];
    const target = DEVICES + path`/id:${device.objectId}`;
    const key = target + path`/values/${name}`;
    const title = `${deviceName(device)}: ${label}`;
    /** @param {unknown} value */
    async function set(value) {
      const { id } = await setValue(key, value, settable?.unit);
      pending.set(key, { url: `${target}/commands/${id}`, title, value });
      redraw();
    }
    const { text, unit } = readout(reading, settable);
    const isControlled = control && hasRole("TIDEGATE_VALUE_SET");
    const last = confirmed.get(key);
    if (last && (Date.now() > last.until || (last.time ??= reading.time) !== reading.time)) confirmed.delete(key);
    // A slider would otherwise jump back until the device has answered.
    const requested = control === "switch" ? undefined : (pending.get(key) ?? confirmed.get(key))?.value;
    // A cover is told to `OPEN`, and reports `opening`.
    const isNoChoice = control === "choice" && value !== undefined && !settable.choices.includes(value);
    // The card of an offline device says that once for all its values.
    const mark = (device.online !== false || reading.quality !== "stale") && qualityBadge(reading);
    const classes = `home-value home-${control ?? typeof value} ${control ? "home-control" : ""}`;
    return h("div", {
      class: `${classes} ${reading.quality || age ? "doubtful" : ""}`, "data-key": name, "data-wide": text.length > COLUMN_CHARS,
    },
    h("span", { class: "muted", title: name }, !(isControlled && control === "button") && label, mark && [" ", mark]),
    isControlled && h("small", { role: "status" }, pending.has(key) && "Waiting…"),
    (!isControlled || isNoChoice) && h("strong", null, text, " ", unit),
    age,
    isControlled && controlElement(title, settable, { ...reading, value: requested ?? value }, set));
  };
}
