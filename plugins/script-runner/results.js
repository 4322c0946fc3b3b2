// Checks and serializes the values that scripts return.

import { EngineDate, JSON_FRAME, describe, inspect } from "./runner.js";

/**
 * @param {unknown} value
 * @returns {value is Record<string, any>}
 */
export function isObject(value) {
  return typeof value === "object" && value !== null && !Array.isArray(value);
}

/**
 * Formats a value briefly, for an error message.
 * @param {unknown} value
 */
export function quote(value) {
  if (typeof value === "function") return "a function";
  const text = typeof value === "string" ? JSON.stringify(value) : inspect(value);
  return text.length > 60 ? `${text.slice(0, 60)}…` : text;
}

/**
 * @param {string} name
 * @param {string} expected
 * @param {unknown} found
 */
export function invalidArgument(name, expected, found) {
  return new TypeError(`${name} must be ${expected}, not ${quote(found)}`);
}

/**
 * A function may return nothing, one result or an array of results.
 * @param {unknown} returned
 * @returns {unknown[]}
 */
export function asList(returned) {
  if (Array.isArray(returned)) return returned;
  return returned === undefined || returned === null ? [] : [returned];
}

/** @param {unknown} value */
export function refusePromise(value) {
  if (value instanceof Promise) throw new TypeError("the function returned a promise; return the result itself");
}

/**
 * Like `JSON.stringify`, but throws instead of writing `null` for NaN, an infinity or an invalid date, instead of
 * omitting the `value` of a series, and instead of writing `{}` for a collection.
 * @param {object} value
 * @param {string} name What to call the value in an error.
 */
export function toJson(value, name) {
  const text = JSON.stringify(value);
  if (text === undefined) throw new TypeError(`${name} cannot be converted to JSON`);
  // Walking the value is slow, so it is done only if the text shows a trace of one of these.
  if (contains(text, "null") || contains(text, '{"unit"') || contains(text, ":{}")) refuseNonFinite(value, name);
  refuseCollections(value, text, name);
  return text;
}

/**
 * Like `toJson` for a value that the script reads back. A typed array would return as a plain object.
 * @param {any} value
 * @param {string} name
 */
export function toStoredJson(value, name) {
  const text = toJson(value, name);
  if (contains(text, '{"0":')) refuseInstances(value, name, ArrayBuffer.isView);
  return text;
}

/**
 * Throws if `value` contains a collection whose content its JSON `text` lacks.
 * @param {unknown} value
 * @param {string} text
 * @param {string} name
 */
export function refuseCollections(value, text, name) {
  if (!contains(text, "{}")) return;
  refuseInstances(value, name, (found) => COLLECTIONS.some((collection) => found instanceof collection));
}

const COLLECTIONS = [Set, Map, WeakSet, WeakMap, ArrayBuffer, DataView];

/**
 * @param {any} value
 * @param {string} path
 * @param {(value: object) => boolean} isRefused
 */
function refuseInstances(value, path, isRefused) {
  if (typeof value !== "object" || value === null || typeof value.toJSON === "function") return;
  if (isRefused(value)) {
    const type = value.constructor.name;
    throw new TypeError(`${path} has the type ${type}, which JSON cannot represent; use an array or a plain object`);
  }
  for (const key of Object.keys(value)) refuseInstances(value[key], `${path}.${key}`, isRefused);
}

/**
 * QuickJS searches about four times as fast in `replace` as in `includes` and `indexOf`.
 * @param {string} text
 * @param {string} part
 */
function contains(text, part) {
  return text.replace(part, "").length !== text.length;
}

/**
 * @param {any} value
 * @param {string} path
 */
function refuseNonFinite(value, path) {
  if (typeof value === "number") {
    if (!Number.isFinite(value)) throw new TypeError(`${path} is ${value}, which JSON cannot represent`);
  } else if (value instanceof EngineDate) {
    if (Number.isNaN(value.getTime())) throw new TypeError(`${path} is an invalid date`);
  } else if (typeof value === "object" && value !== null && typeof value.toJSON !== "function") {
    const keys = Object.keys(value);
    const isSeries = keys.includes("value") && keys.every((key) => key === "value" || key === "unit");
    if (isSeries && value.value === undefined) throw new TypeError(`${path}.value is undefined`);
    for (const key of keys) refuseNonFinite(value[key], `${path}.${key}`);
  }
}

/** A payload that cannot be decoded. It is reported without a position, because the script is not at fault. */
export class PayloadError extends Error {}

/**
 * Formats an exception as the fault of a message.
 * @param {unknown} error
 */
export function faultText(error) {
  if (error instanceof PayloadError) return error.message.toWellFormed();
  if (error instanceof SyntaxError && JSON_FRAME.test(error.stack ?? "")) {
    error.message = `invalid JSON: ${error.message}`;
  }
  return describe(error).toWellFormed();
}
