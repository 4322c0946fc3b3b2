// The names of series, and the settings `include`, `exclude`, `units` and `rename`, which select series by name.

import { decodeUtf8, encodeUtf8 } from "./encoding.js";

/** The API allows 256 characters, and a name may still get a suffix. */
const MAX_NAME_BYTES = 250;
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
 * @param {Map<string, T>} selectors
 * @param {string} fragment
 * @param {string} series
 */
function select(selectors, fragment, series) {
  return selectors.get(`${fragment}.${series}`) ?? selectors.get(series) ?? selectors.get(fragment);
}

/** Decides which series are kept, and their names and units. */
export class SeriesRules {
  /** @type {Map<string, boolean> | undefined} */
  #include;
  /** @type {Map<string, boolean>} */
  #exclude = new Map();
  /** @type {Map<string, string>} */
  #units = new Map();
  /** @type {Map<string, string[]>} */
  #rename = new Map();

  /** @param {string[]} names */
  setInclude(names) {
    this.#include = new Map(names.map((name) => [parseSelector(name), true]));
  }

  /** @param {string[]} names */
  setExclude(names) {
    this.#exclude = new Map(names.map((name) => [parseSelector(name), true]));
  }

  /** @param {Record<string, string>} units */
  setUnits(units) {
    this.#units = new Map(Object.entries(units).map(([name, unit]) => [parseSelector(name), unit]));
  }

  /** @param {Record<string, string>} names */
  setRename(names) {
    this.#rename = new Map(Object.entries(names).map(([from, to]) => [parseSelector(from), parseName(to)]));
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
    const forFragment = this.#rename.get(fragment);
    const forSeries = this.#rename.get(`${fragment}.${series}`) ?? this.#rename.get(series);
    if (forSeries?.length === 2) return [forSeries[0], forSeries[1]];
    return [forFragment?.[0] ?? fragment, forSeries?.[0] ?? forFragment?.[1] ?? series];
  }
}
