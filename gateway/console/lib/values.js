// Names, orders, formats and follows the current values of devices.

import { h } from "./dom.js";
import { capitalize, dateTime, duration, number, shorten, withExponent } from "./format.js";
import { follow } from "./live.js";
import { hasRole } from "./session.js";
import { badge, timeAgo } from "./ui.js";

/**
 * @typedef {{name: string, label: string, value: number | boolean | string, unit?: string, time: string,
 *   decimals?: number, isDiagnostic: boolean, retained?: boolean, fragment?: string, series?: string,
 *   quality?: string, hidden?: boolean, class?: string, onLabel?: string, offLabel?: string,
 *   color?: boolean, clockErrorSeconds?: number}} Value Only an ambiguous name has a fragment and a series.
 */

const MAX_SUMMARY_VALUES = 4;
const MAX_SUMMARY_CHARS = 30;
/** The limit of `Intl.NumberFormat`. */
const MAX_DECIMALS = 20;
/** Twice the interval of Tasmota's reports. */
const MAX_LAG_MS = 600_000;
const REDRAW_MS = 250;
/** What devices are usually installed for, in the order in which they are shown. */
const MAIN = [/(?<!color_)temperature/i, /humidity|moisture/i,
  /^(light|switch)$|(^|[._])(state|action|contact|closed|occupancy|a?power\d*)$/i,
  /(^|[._])(co2|pressure|illuminance|brightness|energy|today|total)$/i];
/** Values about the device itself, unless it says otherwise. */
const DIAGNOSTIC =
  /battery|link_?quality|rssi|snr$|signal|wifi|uptime|heap|^update|device_temp|^sys\.|calibration|outage/i;
/** The voltage of a battery, or the mains at a plug, is diagnostic too. */
const SUPPLY = /^(voltage|ENERGY\.Voltage)$/i;
/** Inputs with a `family` store these states as 1 and 0. */
const STATE = /(^|\.)(state|contact|closed|occupancy|output|POWER\d*)$/;
/** @type {Record<string, {onLabel: string, offLabel: string}>} For values that no announcement describes. */
const STATE_WORDS = {
  closed: { onLabel: "Closed", offLabel: "Open" },
  contact: { onLabel: "Closed", offLabel: "Open" },
  occupancy: { onLabel: "Detected", offLabel: "Clear" },
  water_leak: { onLabel: "Wet", offLabel: "Dry" },
};
const MB_PER_GB = 1000;

/** Ignores case and accents, and puts 2 before 10. */
export const compareNames = new Intl.Collator("en", { numeric: true, sensitivity: "base" }).compare;

/**
 * Rounds to this many digits or decimals, whichever is more precise.
 * @param {number} digits
 */
export function valueFormat(digits, decimals = 0) {
  const options =
    { maximumSignificantDigits: digits, maximumFractionDigits: decimals, roundingPriority: "morePrecision" };
  const { format } = new Intl.NumberFormat("en", /** @type {Intl.NumberFormatOptions} */ (options));
  return (/** @type {number} */ value) => withExponent(value, Math.min(digits, 5)) ?? format(value);
}

const formatNumber = valueFormat(7);
const formatShort = valueFormat(3, 1);

/**
 * @param {Value["value"]} value
 * @param {{onLabel?: string, offLabel?: string}} [words]
 */
export function valueText(value, { onLabel = "On", offLabel = "Off" } = {}) {
  if (typeof value === "boolean") return value ? onLabel : offLabel;
  return typeof value === "number" ? formatNumber(value) : value || "(empty)";
}

/**
 * @param {string} fragment
 * @param {string} series
 */
export function valueName(fragment, series) {
  return fragment === series ? series : `${fragment}.${series}`;
}

/**
 * Rounds as the device has announced, or else with `format`.
 * @param {Value} reading
 */
export function readingText(reading, format = formatNumber) {
  const { value, decimals } = reading;
  if (typeof value !== "number") return value === undefined ? "–" : valueText(value, reading);
  if (decimals === undefined || decimals > MAX_DECIMALS || withExponent(value, 1)) return format(value);
  return value.toLocaleString("en", { minimumFractionDigits: decimals, maximumFractionDigits: decimals });
}

/**
 * The text and the unit of a reading, rounded for a glance.
 * @param {Value} reading
 * @returns {[text: string, unit?: string]}
 */
export function shortReading(reading) {
  const { value, unit } = reading;
  if (typeof value !== "number") return [readingText(reading), unit];
  if (unit === "MB" && value >= MB_PER_GB) return [formatShort(value / MB_PER_GB), "GB"];
  return [readingText(reading, Math.abs(value) >= 1000 ? number : formatShort), unit];
}

/** @param {Value} reading */
export function ageOf({ time, retained, clockErrorSeconds }) {
  if (retained) return "Last known";
  if (!clockErrorSeconds) return timeAgo(time);
  const direction = clockErrorSeconds > 0 ? "later" : "earlier";
  return h("span", null, timeAgo(time), ` (dated ${duration(Math.abs(clockErrorSeconds))} ${direction})`);
}

/**
 * The age of a value that is much older than its device's "last seen", and would otherwise look as recent.
 * @param {any} device
 * @param {Value} reading
 */
export function ownAge({ lastSeen }, reading) {
  return Date.parse(lastSeen) - Date.parse(reading.time) > MAX_LAG_MS &&
    h("small", { class: "muted" }, " ", ageOf(reading));
}

/**
 * Says that the last good reading no longer holds.
 * @param {Value} reading
 */
export function qualityBadge({ quality }) {
  return Boolean(quality) && badge(quality === "stale" ? "Stale" : "Unavailable", "warning");
}

/**
 * Lets a long name wrap between its parts, instead of inside a word.
 * @param {string} name
 */
export function breakable(name) {
  return name.split(/(?<=[._/])/).flatMap((part, index) => (index > 0 ? [h("wbr"), part] : part));
}

/** @param {string} name */
function plainLabel(name) {
  // Tasmota's `POWER` is the relay, and its `ENERGY.Power` the consumption.
  const words = name.replace(/^POWER(?=\d*$)/, "Switch ").replace(/^c8y_|^ENERGY\.|_|\.(?!\d)/g, " ").trim();
  // Units such as `kWh` and `dBm` are not split.
  const spaced = words.replace(/(?<=[a-z]{3})[A-Z](?=[a-z]{2})/g, (letter) => ` ${letter.toLowerCase()}`);
  return capitalize(spaced.replace(/^cpu\b/, "CPU")) || name;
}

/**
 * A value with its description. If it has not been reported, it lacks `value` and `time`.
 * @param {any} device
 * @param {string} name
 * @returns {Value}
 */
export function describedValue(device, name, reported = device.values?.[name]) {
  const { diagnostic, unannounced, ...description } = device.descriptions?.[name] ?? { unannounced: true };
  const isDiagnostic = unannounced ? DIAGNOSTIC.test(name) || SUPPLY.test(name) : diagnostic;
  const words = unannounced && Object.hasOwn(STATE_WORDS, name) ? STATE_WORDS[name] : {};
  return { name, label: plainLabel(name), isDiagnostic, ...words, ...description, ...reported };
}

/**
 * Turns the 1 and 0 of a state into on and off.
 * @param {any} device
 * @param {Value} reading
 * @returns {Value}
 */
export function withState(device, reading) {
  const { name, value, unit, onLabel } = reading;
  const isState = onLabel || device.settable?.[name]?.kind === "boolean" || STATE.test(name);
  return isState && !unit && (value === 0 || value === 1) ? { ...reading, value: value === 1 } : reading;
}

/** @param {Value} value */
function rankOf({ name, isDiagnostic }) {
  if (isDiagnostic) return MAIN.length + 1;
  const index = MAIN.findIndex((pattern) => pattern.test(name));
  return index < 0 ? MAIN.length : index;
}

/** @type {(a: Value, b: Value) => number} */
export const byImportance = (a, b) => rankOf(a) - rankOf(b) || compareNames(a.label, b.label);

/** @param {Value} value */
export const isAvailability = ({ name, value }) => name === "online" && typeof value === "boolean";

/**
 * The values of a device, the main ones first. `online` is shown as its status instead.
 * @param {any} device
 * @returns {Value[]}
 */
export function orderedValues(device) {
  const { values = {}, ambiguousValues = [] } = device;
  const ambiguous = ambiguousValues.map((/** @type {any} */ one) => [valueName(one.fragment, one.series), one]);
  return [...Object.entries(values), ...ambiguous]
    .map(([name, value]) => describedValue(device, name, value))
    .filter((value) => !isAvailability(value))
    .sort(byImportance);
}

/**
 * The first values of a device, for a list.
 * @param {any} device
 */
export function valueSummary(device) {
  const values = orderedValues(device).map((value) => withState(device, value));
  const rest = values.length - MAX_SUMMARY_VALUES;
  return h("div", { class: "values" },
    values.slice(0, MAX_SUMMARY_VALUES).map((value) => h("span", { title: dateTime(value.time) },
      h("span", { class: "muted" }, shorten(value.label, MAX_SUMMARY_CHARS)), " ",
      h("strong", null, shorten(shortReading(value).join(" ").trim(), MAX_SUMMARY_CHARS)),
      value.quality ? [" ", qualityBadge(value)] : ownAge(device, value))),
    rest > 0 && h("span", { class: "muted" }, `+${number(rest)} more`));
}

/**
 * Adds a report to a device. Readings can arrive out of order, and the later one is current.
 * @param {any} device
 * @param {Record<string, Value>} values
 * @param {string[]} unavailable
 */
function merge(device, values, unavailable) {
  for (const name of unavailable.filter((name) => device.values?.[name])) {
    device.values = { ...device.values, [name]: { ...device.values[name], quality: "unavailable" } };
  }
  for (const [name, reported] of Object.entries(values)) {
    const current = device.values?.[name];
    if (reported.time < current?.time && !current.retained) continue;
    // The stream does not say whether a time is an estimate.
    device.values = { ...device.values, [name]: { clockErrorSeconds: current?.clockErrorSeconds, ...reported } };
    if (reported.time > (device.lastSeen ?? "")) device.lastSeen = reported.time;
  }
}

/**
 * Keeps the values of some devices current. The page must also reload them now and then, because the stream skips
 * reports under load, and does not show deletions.
 * @param {Record<string, string>} query Restricts the stream.
 * @param {AbortSignal} signal
 * @param {(devices: any[]) => unknown} redraw
 * @param {() => Promise<unknown>} reload Catches up after a new connection.
 * @returns {(loading: Promise<any[]>) => Promise<any[]>} Replaces the devices that are followed.
 */
export function followValues(query, signal, redraw, reload) {
  /** @type {any[]} */
  let devices = [];
  /** @type {any[] | null} The reports since the running request began, which its response may lack. */
  let missed = null;
  let timer = 0;

  /** @param {any} report */
  function apply({ objectId, values, unavailable = [] }) {
    const device = devices.find((one) => one.objectId === objectId);
    if (!device) return;
    merge(device, values, unavailable);
    timer ||= setTimeout(() => {
      timer = 0;
      redraw(devices);
    }, REDRAW_MS);
  }

  if (hasRole("MEASUREMENT_READ")) {
    // If the stream is refused or this reload fails, the page's next reload takes over.
    follow({ values: true, ...query }, signal, (line) => {
      if (line.type === "ready") reload().catch(() => {});
      if (line.type !== "values") return;
      missed?.push(line);
      apply(line);
    }, () => {});
  }
  return async (loading) => {
    /** @type {any[]} */
    const reports = [];
    missed = reports;
    try {
      const loaded = await loading;
      if (missed !== reports) return loaded;
      devices = loaded;
      reports.forEach(apply);
      return loaded;
    } finally {
      if (missed === reports) missed = null;
    }
  };
}
