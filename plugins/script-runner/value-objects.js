// Recognizes objects such as `{value: 2.5, unit: "kPa"}`, and fields that have the unit of a neighbour. The rules are
// those of value_objects.rs and unit_fields.rs in plugins/json/src.

import { encodeUtf8 } from "./encoding.js";
import { fold } from "./notices.js";
import { isObject } from "./results.js";
import { MAX_UNIT_BYTES } from "./selectors.js";
import { COMMON_UNITS, NO_READING, describesDevice, isDuration, lastWord } from "./values.js";

const UNIT_KEYS = ["unit", "units"];
const TIME_UNITS = ["ms", "s", "min", "h", "d"];
const CONTROL = /\p{Cc}/u;

/**
 * @typedef {object} ObjectUnit The unit that an object gives to the numbers in one of its fields.
 * @property {string} [text] Absent if the unit is invalid.
 * @property {string} [problem] Why it is invalid. It follows "the unit" in a sentence.
 */

/**
 * @typedef {object} ValueObject
 * @property {string} valueKey
 * @property {string} [unitKey] Absent for an invalid unit, which may be a number that the user wants.
 * @property {ObjectUnit} [unit]
 */

/**
 * Finds the first field that is named like a value, and the first that is named like a unit.
 * @param {Record<string, unknown>} object
 * @param {string[]} keys The object's keys.
 * @returns {ValueObject | undefined}
 */
export function findValueObject(object, keys) {
  const valueKey = keys.find((key) => key.toLowerCase() === "value");
  if (valueKey === undefined) return undefined;
  const unitKey = keys.find((key) => UNIT_KEYS.includes(key.toLowerCase()) && object[key] !== undefined);
  const unit = unitKey === undefined ? undefined : readUnit(object[unitKey]);
  return unit?.problem === undefined ? { valueKey, unitKey, unit } : { valueKey, unit };
}

/**
 * Finds the units in fields such as `temp_unit`, and in `unit` beside a single reading.
 * @param {Record<string, unknown>} object
 * @param {string[]} keys The object's keys.
 * @returns {Map<string, ObjectUnit> | undefined} By the key of the field that has this unit.
 */
export function findUnitFields(object, keys) {
  /** @type {Map<string, ObjectUnit> | undefined} */
  let units;
  for (const key of keys) {
    const text = object[key];
    if (typeof text !== "string" || !COMMON_UNITS.has(text) || !UNIT_KEYS.includes(lastWord(key))) continue;
    if (!key.toLowerCase().endsWith(lastWord(key))) continue;
    const name = key.slice(0, -lastWord(key).length);
    /** @param {string} other */
    const isReading = (other) => !describesDevice(other) ||
      (TIME_UNITS.includes(text) && typeof object[other] !== "object" && isDuration(other, String(object[other])));
    const owners = keys.filter((other) => (name === "" ? isReading(other) : fold(other) === fold(name)));
    if (name === "" && (owners.length !== 1 || isObject(object[owners[0]]))) continue;
    units ??= new Map();
    for (const owner of owners) {
      if (!units.has(owner)) units.set(owner, { text });
    }
  }
  return units;
}

/**
 * Returns nothing if the field says that there is no unit.
 * @param {unknown} field
 * @returns {ObjectUnit | undefined}
 */
function readUnit(field) {
  if (field === null) return undefined;
  if (typeof field !== "string") return { problem: "is not printable text" };
  // A lone surrogate has no UTF-8 form.
  const text = field.trim().toWellFormed();
  if (NO_READING.test(text)) return undefined;
  if (CONTROL.test(text)) return { problem: "is not printable text" };
  // A UTF-16 code unit takes at most three bytes, so short units need no encoding.
  const isTooLong = text.length * 3 > MAX_UNIT_BYTES && encodeUtf8(text).length > MAX_UNIT_BYTES;
  return isTooLong ? { problem: `has more than ${MAX_UNIT_BYTES} bytes` } : { text };
}
