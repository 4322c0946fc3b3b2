// Reads the settings of a LoRaWAN codec, and declared commands, field by field, so that every error names its field.

import { isObject } from "./results.js";

/** @param {unknown} value */
const isString = (value) => typeof value === "string";

/** @satisfies {Record<string, (value: unknown) => boolean>} */
const SHAPES = {
  "a string": isString,
  "a boolean": (value) => typeof value === "boolean",
  "a number": Number.isFinite,
  "a positive whole number": (value) => Number.isInteger(value) && Number(value) > 0 && Number(value) < 2 ** 31,
  "an object": isObject,
  "an array of strings": (value) => Array.isArray(value) && value.every(isString),
  "an array of whole numbers": (value) => Array.isArray(value) && value.every(Number.isInteger),
  "an object of strings": (value) => isObject(value) && Object.values(value).every(isString),
  "an object of numbers": (value) => isObject(value) && Object.values(value).every(Number.isFinite),
};

/**
 * Converts a setting, and names it in any error. Returns nothing if the setting is absent or null.
 * @template T
 * @param {Record<string, unknown>} settings
 * @param {string} name
 * @param {keyof typeof SHAPES} shape
 * @param {(value: any) => T} convert
 */
export function readSetting(settings, name, shape, convert) {
  const value = settings[name];
  if (value === undefined || value === null) return undefined;
  try {
    if (!SHAPES[shape](value)) throw new Error(`expected ${shape}`);
    return convert(value);
  } catch (error) {
    throw new Error(`${name}: ${/** @type {Error} */ (error).message}`, { cause: error });
  }
}

/**
 * @param {Record<string, unknown>} settings
 * @param {string} name
 */
export function readFlag(settings, name) {
  return readSetting(settings, name, "a boolean", Boolean) ?? false;
}

/**
 * @param {Record<string, unknown>} settings
 * @param {string[]} known
 */
export function refuseUnknown(settings, known) {
  const unknown = Object.keys(settings).find((name) => !known.includes(name));
  if (unknown !== undefined) throw new Error(`${unknown}: unknown setting; the settings are ${known.join(", ")}`);
}
