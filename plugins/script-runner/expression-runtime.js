// What a running expression can reach: a few frozen globals, and comparisons that are never silently false.
//
// All rules of a tenant share one instance. An expression can name only `GLOBALS`, but through them and through its
// literals it reaches the built-in prototypes. `harden` freezes all of these. It also removes every `constructor`,
// which would lead to `Function`, and so to code that the parser has not seen.

import { quote } from "./results.js";

/** @type {Map<string, object>} */
export const GLOBALS = new Map(
  Object.entries({ Math, Number, String, Boolean, JSON, parseFloat, parseInt, isNaN, isFinite }));

/** Decoders store these words as on/off, or as 1 and 0. */
const ON_OFF_WORD = /^(?:on|off|true|false|online|offline|open|closed?|(?:un)?lock(?:ed)?)$/i;

/** The functions that translated expressions call. */
export const CHECKS = { known, less, greater, equal, identical };

/** @param {unknown} value */
function known(value) {
  if (typeof value === "function") {
    throw new TypeError("a function is used as a value; call it, or write `>=` instead of `=>`");
  }
  if (value === undefined || value !== value) throw new TypeError(`a part of the expression is ${value}`);
  return value;
}

/**
 * @param {any} left
 * @param {any} right
 */
function less(left, right) {
  if (left < right) return true;
  if (left >= right) return false;
  throw incomparable(left, right, "");
}

/**
 * @param {any} left
 * @param {any} right
 */
function greater(left, right) {
  if (left > right) return true;
  if (left <= right) return false;
  throw incomparable(left, right, "");
}

/**
 * @param {unknown} left
 * @param {unknown} right
 */
function equal(left, right) {
  if (known(left) == known(right)) return true;
  if (typeof left !== typeof right && [left, right].some(isOnOffWord)) {
    throw incomparable(left, right, "; compare an on/off value with `true` or `false`");
  }
  return false;
}

/**
 * Treats on as 1 and off as 0, because it depends on a decoder's settings which of them a switch reports.
 * @param {unknown} left
 * @param {unknown} right
 */
function identical(left, right) {
  return equal(left, right) && (typeof left === "string") === (typeof right === "string");
}

/** @param {unknown} value */
function isOnOffWord(value) {
  return typeof value === "string" && ON_OFF_WORD.test(value);
}

/**
 * @param {unknown} left
 * @param {unknown} right
 * @param {string} hint
 */
function incomparable(left, right, hint) {
  return new TypeError(`cannot compare ${quote(left)} with ${quote(right)}${hint}`);
}

let isHardened = false;

/** Makes everything that an expression can reach immutable. The instance cannot run scripts afterwards. */
export function harden() {
  if (isHardened) return;
  isHardened = true;
  Reflect.deleteProperty(Math, "random");
  const iterator = /** @type {any} */ ([].values());
  // Only calls lead to the prototypes of iterators.
  const iterators = [iterator, iterator.map(String), ""[Symbol.iterator](), "".matchAll(/x/g)];
  const reachable = new Set([...GLOBALS.values(), [], /x/, Symbol.prototype, ...iterators]);
  for (const object of reachable) {
    Reflect.deleteProperty(object, "constructor");
    Object.freeze(object);
    const children = [Object.getPrototypeOf(object)];
    for (const key of Reflect.ownKeys(object)) {
      const { value, get, set } = Reflect.getOwnPropertyDescriptor(object, key) ?? {};
      children.push(value, get, set);
    }
    for (const child of children) if (child && Object(child) === child) reachable.add(child);
  }
}
