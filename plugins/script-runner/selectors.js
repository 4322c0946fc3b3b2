// The names of series, and the settings `include`, `exclude`, `units`, `rename` and `events`, which select
// series by name.

import { decodeUtf8, encodeUtf8 } from "./encoding.js";
import { confirm, expect, fold, reportNearMiss } from "./notices.js";
import { readSetting } from "./settings.js";

/** The API allows 256 characters, and a name may still get a suffix. */
const MAX_NAME_BYTES = 250;
export const MAX_UNIT_BYTES = 64;
/** Cumulocity refuses these characters in names, or JSON would have to escape them. */
const REFUSED = /[.,*[\]()@$"\\\p{White_Space}\p{Cc}]/gu;

/**
 * Appends a key to a name, after a `_` unless it is the first.
 * @param {string} name
 * @param {string} key
 */
export function joinKey(name, key) {
  const joined = `${name}${name && "_"}${key.toWellFormed().replace(REFUSED, "_") || "_"}`;
  if (joined.length * 3 <= MAX_NAME_BYTES) return joined;
  const bytes = encodeUtf8(joined);
  let end = MAX_NAME_BYTES;
  // Do not cut before a continuation byte.
  while (bytes[end] >> 6 === 2) end--;
  return decodeUtf8(bytes.subarray(0, end));
}

/**
 * Parses `NAME` or `FRAGMENT.SERIES`. Adjusts the characters as in the data's keys, so that either form works.
 * @param {string} text
 */
function parseName(text) {
  const keys = text.split(".");
  if (keys.length > 2 || keys.includes("")) throw new Error(`\`${text}\` must be a name or FRAGMENT.SERIES`);
  return keys.map((key) => joinKey("", key));
}

/** @param {string} text */
function parseSelector(text) {
  if (text.startsWith("/") || text.includes("*")) {
    throw new Error(`\`${text}\` must be a name or FRAGMENT.SERIES, not a pointer or a pattern`);
  }
  return parseName(text).join(".");
}

/**
 * Returns the value of the most specific selector that matches.
 * @template T
 * @param {Map<string, T> | undefined} selectors
 * @param {string} fragment
 * @param {string} series
 */
function select(selectors, fragment, series) {
  if (selectors === undefined) return undefined;
  return selectors.get(`${fragment}.${series}`) ?? selectors.get(series) ?? selectors.get(fragment);
}

/** @param {Record<string, string>} units */
function checkUnits(units) {
  const [selector] = Object.entries(units).find(([, unit]) => encodeUtf8(unit).length > MAX_UNIT_BYTES) ?? [];
  if (selector !== undefined) throw new Error(`the unit of \`${selector}\` has more than ${MAX_UNIT_BYTES} bytes`);
  return units;
}

/** Decides which series are kept, and their names and units. */
export class SeriesRules {
  #include;
  #exclude;
  #events;
  #units;
  #rename;
  /** @type {{setting: string, written: string, name: string, folded: string}[]} The selectors of all settings. */
  #watched = [];
  /** @type {Set<string>} The selectors that would match a value of the current uplink. */
  #seen = new Set();

  /** @param {Record<string, unknown>} settings */
  constructor(settings) {
    /** @param {string} setting */
    const list = (setting) => readSetting(settings, setting, "an array of strings", (/** @type {string[]} */ names) =>
      this.#watch(setting, names.map((name) => [name, true])));
    this.#include = list("include");
    this.#exclude = list("exclude");
    this.#events = list("events");
    this.#units = readSetting(settings, "units", "an object of strings", (units) =>
      this.#watch("units", Object.entries(checkUnits(units))));
    this.#rename = readSetting(settings, "rename", "an object of strings", (names) =>
      this.#watch("rename", Object.entries(names).map(([from, to]) => [from, parseName(to)])));
  }

  /**
   * @template T
   * @param {string} setting
   * @param {[string, T][]} entries
   * @returns {Map<string, T>}
   */
  #watch(setting, entries) {
    const selectors = new Map();
    for (const [written, value] of entries) {
      const name = parseSelector(written);
      selectors.set(name, value);
      this.#watched.push({ setting, written, name, folded: fold(name) });
    }
    return selectors;
  }

  declareExpectations() {
    for (const { setting, written } of this.#watched) {
      expect(`${setting}:${written}`, `\`${written}\` in the setting \`${setting}\` has matched no value; write the ` +
        "name of a fragment or series as it is before `rename`, or remove it");
    }
  }

  startMessage() {
    this.#seen.clear();
  }

  /**
   * Notes the names of a value.
   * @param {string} fragment
   * @param {string} series
   */
  observe(fragment, series) {
    if (this.#watched.length > 0) this.#seen.add(series).add(fragment).add(`${fragment}.${series}`);
  }

  /** Tells the gateway which selectors the current uplink has matched, or nearly matched. */
  reportUsage() {
    /** @type {Map<string, string> | undefined} */
    let byFoldedName;
    for (const { setting, written, name, folded } of this.#watched) {
      if (this.#seen.has(name)) {
        confirm(`${setting}:${written}`);
        continue;
      }
      byFoldedName ??= new Map(Array.from(this.#seen, (seen) => [fold(seen), seen]));
      const found = byFoldedName.get(folded);
      // Devices spell some names in several ways, and the user may have listed them all.
      if (found !== undefined && !this.#watched.some((other) => other.setting === setting && other.name === found)) {
        reportNearMiss(`${setting}:${written}`, setting, written, found);
      }
    }
  }

  /**
   * @param {string} fragment
   * @param {string} series
   */
  isEvent(fragment, series) {
    return select(this.#events, fragment, series);
  }

  /**
   * @param {string} fragment
   * @param {string} series
   */
  keeps(fragment, series) {
    return (!this.#include || select(this.#include, fragment, series)) && !select(this.#exclude, fragment, series);
  }

  /**
   * @param {string} fragment
   * @param {string} series
   */
  unit(fragment, series) {
    return select(this.#units, fragment, series);
  }

  /**
   * @param {string} fragment
   * @param {string} series
   * @returns {[string, string]}
   */
  rename(fragment, series) {
    if (this.#rename === undefined) return [fragment, series];
    const forFragment = this.#rename.get(fragment);
    const forSeries = this.#rename.get(`${fragment}.${series}`) ?? this.#rename.get(series);
    if (forSeries?.length === 2) return [forSeries[0], forSeries[1]];
    return [forFragment?.[0] ?? fragment, forSeries?.[0] ?? forFragment?.[1] ?? series];
  }
}
