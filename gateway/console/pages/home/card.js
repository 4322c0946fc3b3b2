// The card of one device on Home.

import { path } from "../../lib/api.js";
import { deviceLink, deviceName } from "../../lib/devices.js";
import { h } from "../../lib/dom.js";
import { count, number } from "../../lib/format.js";
import { icon } from "../../lib/icons.js";
import { hasRole } from "../../lib/session.js";
import { badge, button, timeAgo } from "../../lib/ui.js";
import { ownAge } from "../../lib/values.js";
import { modelOf, unusableList } from "../devices/common.js";
import { CONTROLS, readingsOf } from "./readings.js";

/** @import { Reading } from "./readings.js" */

/** A card has this many values, as many switches, and as many other controls. */
const MAX_MAIN = 4;
const MAX_DIAGNOSTIC = 8;
const LOW_BATTERY_PERCENT = 15;
/** What a lamp remembers while it is off. */
const LAMP_SETTING = /^(light\.)?(brightness|color|effect)/;
/** @type {[import("../../lib/icons.js").IconName, RegExp][]} The first that matches a name or label applies. */
const SYMBOLS = [
  ["heating", /setpoint|target.temp|heat|radiator|boiler/i],
  ["lamp", /brightness|lamp|\blights?\b/i],
  ["drop", /pump|valve|leak/i],
  ["cover", /position|cover|blind/i],
  ["door", /contact|door|window|closed/i],
  ["lock", /^lock/im],
  ["fan", /\bfan/i],
  ["power", /^(switch|relay|state)|^POWER/m],
  ["thermometer", /temperature/i],
  ["rule", /power|energy/i],
];

/**
 * No device says what it is, so this guesses from its name, and then from its values.
 * @param {any} device
 * @param {Reading[]} main
 */
function symbolOf(device, main) {
  const find = (/** @type {string} */ text) => SYMBOLS.find(([, pattern]) => pattern.test(text))?.[0];
  return find(deviceName(device)) ?? find(main.flatMap(({ name, label }) => [name, label]).join("\n")) ?? "device";
}

/**
 * Switches come first, so that a phone shows them without scrolling.
 * @param {Reading[]} main
 */
function selectShown(main) {
  // A discovered lamp may still have the `state` of an earlier input.
  const lamp = main.find(({ name }) => name === "light") ?? main.find(({ name }) => name === "state");
  const isOff = lamp?.value === false;
  const current = main.filter(({ name }) => !(isOff && LAMP_SETTING.test(name)));
  const [switches, ...others] = CONTROLS.map((kind) => current.filter(({ control }) => control === kind));
  return [switches, current.filter(({ control }) => !control), others.flat()].flatMap((some) => some.slice(0, MAX_MAIN));
}

/**
 * @param {any} device
 * @param {import("./readings.js").ShowReading} show
 * @param {() => void} choose Opens the choice of pins.
 * @param {import("./alarms.js").AlarmCount} [alarms] Absent if it has no open alarm.
 */
export function deviceCard(device, show, choose, alarms) {
  const readings = readingsOf(device);
  const all = readings.filter(({ hidden }) => !hidden);
  const main = all.filter(({ isDiagnostic }) => !isDiagnostic);
  const shown = selectShown(main);
  // The device's page has the controls for its settings.
  const diagnostic = all.filter(({ isDiagnostic, time }) => isDiagnostic && time).slice(0, MAX_DIAGNOSTIC)
    .map((reading) => (reading.control === "switch" ? reading : { ...reading, control: undefined }));
  const rest = all.length - shown.length - diagnostic.length;
  const isOffline = device.online === false;
  const isActive = !isOffline && shown.some(({ value, quality }) => value === true && !quality);
  const hasLowBattery = readings.some(({ name, unit, value }) =>
    /battery/i.test(name) && unit === "%" && Number(value) <= LOW_BATTERY_PERCENT);
  const badges = [
    isOffline && badge("Offline", "bad"),
    alarms && badge(count(alarms.total, "alarm"), alarms.tone),
    hasLowBattery && !isOffline && !alarms && badge("Low battery", "warning"),
  ];
  const classes = `card home-device ${isOffline ? "home-offline" : ""}`;
  return h("li", { class: classes, "data-key": device.objectId, "data-alarm": alarms?.tone },
    h("header", { class: alarms?.tone ?? (isActive ? "good" : "neutral") },
      icon(symbolOf(device, main)),
      h("div", null, h("h3", null, deviceLink(device)), h("small", { class: "muted truncate" }, modelOf(device))),
      h("span", { class: "home-badges" }, badges),
      all.length > 0 && hasRole("INVENTORY_ADMIN") &&
        button("", choose, { icon: "pin", kind: "quiet", label: `Pin values of ${deviceName(device)}` })),
    h("div", { class: "home-values" },
      shown.map((reading) => show(device, reading, !reading.control && ownAge(device, reading))),
      readings.length === 0 && h("p", { class: "muted" }, device.values ? "No values yet" : "Your roles hide values")),
    unusableList(device),
    h("footer", { class: "muted" },
      h("small", null, rest > 0 && h("a", { href: path`#/devices/${device.objectId}` }, `${number(rest)} more`), " ",
        device.lastSeen ? timeAgo(device.lastSeen) : all.some(({ retained }) => retained) && "Last known"),
      diagnostic.length > 0 && h("details", null,
        h("summary", null, "Diagnostics"), diagnostic.map((reading) => show(device, reading)))));
}
