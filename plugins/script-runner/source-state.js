// The argument `state` of filters and transforms.
//
// The gateway stores a state that JSON represents exactly. Any other stays here, where a restart loses it.

import { runnerHost } from "./runner.js";

/** Deeper states stay in the instance, because checking them could overflow the stack. */
const MAX_DEPTH = 32;

/** @type {Map<string, object>} By source. */
const statesInInstance = new Map();

/**
 * @param {string} source
 * @param {string | null | undefined} stored JSON text, which is empty for a new source, or nothing if the state is here.
 * @returns {object}
 */
export function loadState(source, stored) {
  if (typeof stored !== "string") {
    // A state that was lost with an earlier instance starts again, and can be stored again.
    return statesInInstance.get(source) ?? {};
  }
  if (statesInInstance.size > 0) statesInInstance.delete(source);
  return stored === "" ? {} : JSON.parse(stored);
}

/**
 * @param {string} source
 * @param {string | null | undefined} stored As it was passed to `loadState`.
 * @param {object} state
 */
export function saveState(source, stored, state) {
  if (typeof stored !== "string" && statesInInstance.has(source)) return;
  if (isPlainData(state)) {
    const json = JSON.stringify(state);
    const text = json === "{}" ? "" : json;
    if (text === stored || runnerHost.setState(text)) return;
  }
  statesInInstance.set(source, state);
  runnerHost.keepStateInInstance();
}

/**
 * Whether parsing the JSON of an object gives the same data. A field that is `undefined` counts as absent.
 * @param {any} object
 * @param {Set<object>} [seen] An object that occurs twice would come back as two objects.
 * @returns {boolean}
 */
function isPlainData(object, seen, depth = 0) {
  const isArray = Array.isArray(object);
  const keys = Object.keys(object);
  const hasPlainType = Object.getPrototypeOf(object) === (isArray ? Array.prototype : Object.prototype);
  if (!hasPlainType || depth > MAX_DEPTH || (isArray && keys.length !== object.length)) return false;
  for (let i = 0; i < keys.length; i++) {
    const value = object[keys[i]];
    if (Number.isFinite(value) || typeof value === "string" || typeof value === "boolean" || value === null) continue;
    if (value === undefined && !isArray) continue;
    if (typeof value !== "object") return false;
    seen ??= new Set();
    if (seen.has(value) || !isPlainData(value, seen.add(value), depth + 1)) return false;
  }
  return true;
}
