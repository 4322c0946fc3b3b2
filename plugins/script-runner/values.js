// The settings that turn text and on/off values into numbers. The rules are those of plugins/json/src/values.rs and
// plugins/readings/src/number.rs.

import { readFlag, readSetting } from "./settings.js";

const MAX_NUMBER_LENGTH = 64;
/** A field whose name ends in one of these words is never a reading, even if its text looks like a number. */
const IDENTIFIERS = new Set(
  "id unit name type model version serial sn uid uuid eui mac ip addr address ssid bssid firmware fw ver timestamp date"
    .split(" "));
/** A field whose name ends in one of these words describes the device, unless its text is a number or on/off. */
const DESCRIPTIONS = new Set(
  ("time uptime src dst source method topic host hostname manufacturer brand description label location device " +
    "sensor meter protocol mic units").split(" "));
/** Digits in quotes are often a code if the field's name ends in one of these words. */
const CODES = new Set(
  ("code pin key token card badge tag rfid barcode imei imsi iccid phone zip number no color colour revision build " +
    "sw hw software hardware").split(" "));
/** An id such as `007` or `12E3`, or a run of digits that is more likely an id or a time than a reading. */
const CODE = /^(?:0\d[\da-f]*|[\da-f]{13,}|[\da-f]*e[\da-f]*)$/i;
/** A letter right after a whole number need not be a unit, as in `4K` or `12h`. */
const WORD = /^\d+[a-z]$/i;
/** A duration has fewer whole digits than a date such as `20260304`, or a Unix time. */
const DURATION = /^\d{1,7}(?:[.,]|$)/;
/** The list of plugins/readings/src/units.rs. */
export const COMMON_UNITS = new Set(
  ("°C °F ºC ºF ℃ ℉ degC degF C F K % %RH ppm ppb µg/m³ μg/m³ ug/m3 lx lux dB dBm dBA rpm ° " +
    "mW W kW MW Wh kWh MWh J kJ MJ GJ VA kVA var kvar mV V kV µA mA A mAh Ah Hz kHz MHz W/m² " +
    "Pa hPa kPa MPa mbar bar psi mmHg inHg mm cm m km in ft mg g kg lb ms s min h d " +
    "mL ml L l m³ m3 ft³ gal L/min l/min L/h l/h m³/h m3/h mm/h m/s km/h mph kn").split(" "));
const NOT_FINITE = /^[+\-−]?(?:nan|inf|infinity|ovf|nan\(ind\)|1\.#inf|1\.#ind|1\.#qnan|∞)$/i;
const TIME = /^\d[^:/-]{0,7}[:/-][^:/-]{0,6}[:/-]/;
/** Sign, mantissa, exponent and unit. */
const NUMBER = /^([+\-−]?)([\d.,'’ \xa0\u202f]+)(e[+-]?\d+)?\s*(.*)$/i;
const UNIT = /^(?!\/)(?:m[23]|[a-z%/\x80-\uffff]){1,12}$/i;
const GROUPED = /^[1-9]\d{0,2}(\D)\d{3}(?:\1\d{3})*$/;

export const ON = /^(?:true|on|online)$/i;
export const NO_READING = /^(?:|unknown|unavailable|none|null|n\/a)$/i;
/** `none` and an empty text are not among these, because they can be states. */
export const UNAVAILABLE = /^(?:unknown|unavailable|null|n\/a)$/i;
/** Such a field has a value only in the message of a button's press. Its `null` in between is not a failure. */
const MOMENTARY = /^(?:action|click|action_.*)$/i;

/** Why a value does not become a series: the start of the notice's subject, and the explanation. */
export const LEFT_OUT = {
  onOff: ["boolean", "is an on/off value; set `booleans` to true to read it as 1 or 0"],
  quoted: ["number", "is in quotes and may be an id; set `numericStrings` to true to read it as a number"],
  withUnit: ["number", "may be a number with a unit; set `numbersWithUnits` to true to read it"],
  ambiguous: ["number", "has a comma for decimals or for thousands; set `decimalSeparator` to `,` or `.`"],
  notFinite: ["number", "is not a finite number; check the sensor"],
  text: ["text", "is text; give it a number in `states`, or list the name in `events`"],
};

/** @typedef {keyof typeof LEFT_OUT} Reason */
/** @typedef {{value: number | bigint, unit?: string, isByDefault?: boolean}} Reading */

/**
 * Reads text such as `+21.5`, `007`, `21,5`, `1 234.5` or `21.5 °C`.
 * @param {string} text
 * @param {string} [separator] The setting `decimalSeparator`.
 * @returns {Reading | Reason}
 */
export function parseNumber(text, separator) {
  if (NOT_FINITE.test(text)) return "notFinite";
  const [, sign, mantissa, exponent = "", unit] = (text.length <= MAX_NUMBER_LENGTH && NUMBER.exec(text)) || [];
  // With a leading zero, text such as `01144A` is a hexadecimal id.
  if (mantissa === undefined || (unit && (/^0\d/.test(mantissa) || !UNIT.test(unit)))) return "text";
  const digits = removeMarks(mantissa.trimEnd(), separator);
  if (digits === "ambiguous" || digits === "text") return digits;
  const plain = `${sign && sign !== "+" ? "-" : ""}${digits}${exponent}`;
  if (Number.isNaN(Number(plain))) return "text";
  if (!Number.isFinite(Number(plain))) return "notFinite";
  return { value: /^-?\d+$/.test(plain) ? BigInt(plain) : Number(plain), unit: unit || undefined };
}

/**
 * Removes the separators of thousands, and makes the decimal separator a point. Returns a `Reason` if that fails.
 * @param {string} mantissa
 * @param {string | undefined} separator
 */
function removeMarks(mantissa, separator) {
  const [, whole = mantissa, mark, fraction] = /^(.*)([.,])(.*)$/.exec(mantissa) ?? [];
  if (GROUPED.test(mantissa)) {
    if (mark === "," && separator === undefined) return "ambiguous";
    if (mark === undefined || (separator !== undefined && separator !== mark)) return mantissa.replace(/\D/g, "");
  }
  if (mark === undefined) return /^\d+$/.test(whole) ? whole : "text";
  const isStrayComma = mark === "," && (separator === "." || whole === "" || fraction === "");
  if (isStrayComma || whole.includes(mark) || (/\D/.test(whole) && !GROUPED.test(whole))) return "text";
  return `${whole.replace(/\D/g, "")}.${fraction}`;
}

/**
 * Returns `id` for `device_id`, `unit` for `TempUnit`, and `name` for `Name2`.
 * @param {string} key
 */
export function lastWord(key) {
  return key.replace(/[\d_]+$/, "").replace(/^.*(?:[_\- .]|[a-z](?=[A-Z]))/, "").toLowerCase();
}

/**
 * Whether a value of the field `key` is a reading, and not a description of the device.
 * @param {Reason} reason
 * @param {string} key
 */
export function isReading(reason, key) {
  const word = lastWord(key);
  return !IDENTIFIERS.has(word) && !(reason === "text" && DESCRIPTIONS.has(word));
}

/**
 * Whether the name of a field says that it has an id, a time or a description, and not a reading.
 * @param {string} key
 */
export function describesDevice(key) {
  const word = lastWord(key);
  return IDENTIFIERS.has(word) || DESCRIPTIONS.has(word) || word === "ts";
}

/**
 * Whether a field such as `cycle_time` or `uptime` has a duration, and not a point in time.
 * @param {string} key
 * @param {string} text
 */
export function isDuration(key, text) {
  return ["time", "uptime"].includes(lastWord(key)) && key.toLowerCase() !== "time" && DURATION.test(text);
}

/**
 * Whether the lack of a value in the field `key` says that a reading has failed.
 * @param {string} key
 */
export function canFail(key) {
  return isReading("text", key) && !MOMENTARY.test(key);
}

/** @param {string} text */
function checkSeparator(text) {
  if (text !== "." && text !== ",") throw new Error("must be `.` or `,`");
  return text;
}

/** Reads the values that are not finite numbers. */
export class ValueReader {
  /** @param {Record<string, unknown>} settings */
  constructor(settings) {
    this.booleans = readFlag(settings, "booleans");
    // Without these two settings, only the texts that have no other likely meaning are read.
    this.numericStrings = readSetting(settings, "numericStrings", "a boolean", Boolean);
    this.numbersWithUnits = readSetting(settings, "numbersWithUnits", "a boolean", Boolean);
    this.separator = readSetting(settings, "decimalSeparator", "a string", checkSeparator);
    const states = readSetting(settings, "states", "an object of numbers", Object.entries) ?? [];
    this.states = new Map(states.map(([text, number]) => [text.trim().toLowerCase(), Number(number)]));
  }

  /**
   * Returns nothing if the device says that it has no value, or the text is a time.
   * @param {string} key
   * @param {string} text
   * @returns {Reading | Reason | undefined}
   */
  read(key, text) {
    const state = this.states.get(text.toLowerCase());
    if (state !== undefined) return { value: state };
    if (ON.test(text)) return this.booleans ? { value: 1 } : "onOff";
    if (/^(?:false|off|offline)$/i.test(text)) return this.booleans ? { value: 0 } : "onOff";
    if (NO_READING.test(text) || TIME.test(text)) return undefined;
    const number = parseNumber(text, this.separator);
    if (typeof number === "string" && number !== "ambiguous") return number;
    const word = lastWord(key);
    const mayBeCode = CODE.test(text) || (describesDevice(key) && !isDuration(key, text)) || CODES.has(word);
    const mayBePlain = this.numericStrings ?? !mayBeCode;
    if (number === "ambiguous") return mayBePlain || this.numbersWithUnits ? number : "quoted";
    if (number.unit === undefined) return mayBePlain ? { ...number, isByDefault: !this.numericStrings } : "quoted";
    const isClearUnit = COMMON_UNITS.has(number.unit) && !WORD.test(text) && !CODES.has(word);
    const mayHaveUnit = (this.numbersWithUnits ?? isClearUnit) && !IDENTIFIERS.has(word);
    return mayHaveUnit ? { ...number, isByDefault: !this.numbersWithUnits } : "withUnit";
  }
}
