// Turns the data that a LoRaWAN codec returns into measurements.
//
// The rules are those of the built-in `json` decoder, in plugins/json and plugins/readings. The gateway's tests run its
// test cases against this implementation too.

import { encodeUtf8 } from "./encoding.js";
import { PayloadError, isObject } from "./results.js";
import { EngineDate } from "./runner.js";
import { SeriesRules, joinKey } from "./selectors.js";
import { TypeTemplate, checkLength } from "./type-template.js";

/** The settings that `SeriesMapping` reads. */
export const SERIES_SETTINGS = "idType type include exclude units rename booleans numericStrings".split(" ");

const MAX_DEPTH = 32;
/** The API allows 1,000 fields, including those that are not fragments. */
const MAX_SERIES = 990;
const MAX_UNIT_BYTES = 64;
const MAX_NUMBER_LENGTH = 64;

/** Top-level fields that the API interprets or ignores. */
const RESERVED_FRAGMENTS = new Set(["id", "self", "source", "type", "time", "creationTime", "lastUpdated"]);
const DECIMAL = /^[+-]?(?:\d+\.?\d*|\.\d+)(?:e[+-]?\d+)?$/i;

/**
 * Converts a setting, and names it in any error. Returns nothing if the setting is absent or null.
 * @template T
 * @param {Record<string, unknown>} settings
 * @param {string} name
 * @param {keyof typeof SHAPES} shape
 * @param {(value: any) => T} convert
 */
function readSetting(settings, name, shape, convert) {
  const value = settings[name];
  if (value === undefined || value === null) return undefined;
  try {
    if (!SHAPES[shape](value)) throw new Error(`expected ${shape}`);
    return convert(value);
  } catch (error) {
    throw new Error(`${name}: ${/** @type {Error} */ (error).message}`, { cause: error });
  }
}

/** @param {unknown} value */
const isString = (value) => typeof value === "string";

/** @satisfies {Record<string, (value: unknown) => boolean>} */
const SHAPES = {
  "a string": isString,
  "a boolean": (value) => typeof value === "boolean",
  "an array of strings": (value) => Array.isArray(value) && value.every(isString),
  "an object of strings": (value) => isObject(value) && Object.values(value).every(isString),
};

/** @param {Record<string, string>} units */
function checkUnits(units) {
  const [selector] = Object.entries(units).find(([, unit]) => encodeUtf8(unit).length > MAX_UNIT_BYTES) ?? [];
  if (selector !== undefined) throw new Error(`the unit of \`${selector}\` has more than ${MAX_UNIT_BYTES} bytes`);
  return units;
}

export class SeriesMapping {
  /** @param {Record<string, unknown>} settings */
  constructor(settings) {
    this.idType = readSetting(settings, "idType", "a string", checkLength)?.toWellFormed();
    this.type = readSetting(settings, "type", "a string", (text) => new TypeTemplate(text));
    this.booleans = readSetting(settings, "booleans", "a boolean", Boolean);
    this.numericStrings = readSetting(settings, "numericStrings", "a boolean", Boolean);
    const rules = (this.rules = new SeriesRules());
    readSetting(settings, "include", "an array of strings", (names) => rules.setInclude(names));
    readSetting(settings, "exclude", "an array of strings", (names) => rules.setExclude(names));
    readSetting(settings, "units", "an object of strings", (units) => rules.setUnits(checkUnits(units)));
    readSetting(settings, "rename", "an object of strings", (names) => rules.setRename(names));
  }

  /**
   * Returns one measurement, or one for each element of an array of objects. Omits those without series.
   * @param {unknown} data
   * @param {import("./uplink.js").Uplink} uplink
   * @param {import("./decoder.js").RawMessage} message
   * @returns {import("./decoder.js").DecodedObject[]}
   */
  toObjects(data, uplink, message) {
    const time = new EngineDate(uplink.time).toISOString();
    return (Array.isArray(data) && data.every(isObject) ? data : [data]).flatMap((root) => {
      // A bare number is named after the topic.
      const fields = isObject(root) ? root : { [nameOfTopic(message.topic)]: root };
      const measurement = new Measurement();
      for (const key of Object.keys(fields)) this.#visit(fields, key, joinKey("", key), "", 1, measurement, root);
      if (measurement.size === 0) return [];
      const body = measurement.toJson(this.type?.render(root, message) ?? "telemetry", time);
      return [{ api: "measurements", externalId: uplink.device, externalIdType: this.idType, body }];
    });
  }

  /**
   * Adds the numbers in `parent[key]` to a measurement.
   * @param {Record<string, any>} parent
   * @param {string} key
   * @param {string} fragment
   * @param {string} series Empty at the top level.
   * @param {number} depth
   * @param {Measurement} measurement
   * @param {unknown} root
   */
  #visit(parent, key, fragment, series, depth, measurement, root) {
    const value = parent[key];
    if (typeof value === "object" && value !== null) {
      if (depth === MAX_DEPTH) throw new PayloadError(`the decoded data is nested more than ${MAX_DEPTH} levels deep`);
      for (const child of Object.keys(value)) {
        this.#visit(value, child, fragment, joinKey(series, child), depth + 1, measurement, root);
      }
      return;
    }
    const number = this.#toNumber(value);
    const name = series || fragment;
    if (number === undefined || !this.rules.keeps(fragment, name) || this.type?.uses(root, parent, key)) return;
    measurement.add(...this.rules.rename(fragment, name), number, this.rules.unit(fragment, name));
  }

  /**
   * NaN and the infinities stand for a failed reading, and give no series.
   * @param {unknown} value
   * @returns {number | bigint | undefined}
   */
  #toNumber(value) {
    if (typeof value === "number") return Number.isFinite(value) ? value : undefined;
    if (typeof value === "bigint") return value;
    if (typeof value === "boolean") return this.booleans ? Number(value) : undefined;
    if (typeof value !== "string") return undefined;
    if (this.booleans && /^(?:true|on|online)$/i.test(value)) return 1;
    if (this.booleans && /^(?:false|off|offline)$/i.test(value)) return 0;
    if (!this.numericStrings) return undefined;
    const text = value.trim();
    if (text.length > MAX_NUMBER_LENGTH || !DECIMAL.test(text)) return undefined;
    return /^-?\d+$/.test(text) ? BigInt(text) : this.#toNumber(Number(text));
  }
}

/** @param {string} topic */
function nameOfTopic(topic) {
  const levels = topic.split("/").filter((level) => level !== "" && level !== "state");
  return levels.at(-1) ?? "state";
}

/** The series of one measurement. */
class Measurement {
  /** @type {Map<string, Map<string, string>>} The JSON text of each series, by fragment and name. */
  #fragments = new Map();
  size = 0;

  /**
   * Appends `_` to a reserved name, and `_2`, `_3` and so on to a duplicate.
   * @param {string} fragment
   * @param {string} name
   * @param {number | bigint} value
   * @param {string | undefined} unit
   */
  add(fragment, name, value, unit) {
    if (this.size++ === MAX_SERIES) throw new PayloadError(`a measurement would have more than ${MAX_SERIES} series`);
    if (RESERVED_FRAGMENTS.has(fragment)) fragment += "_";
    if (name === "value") name += "_";
    const series = this.#fragments.get(fragment) ?? new Map();
    let unique = name;
    for (let suffix = 2; series.has(unique); suffix++) unique = `${name}_${suffix}`;
    series.set(unique, `"${unique}":{"value":${value}${unit === undefined ? "" : `,"unit":${JSON.stringify(unit)}`}}`);
    this.#fragments.set(fragment, series);
  }

  /**
   * Names from `joinKey` need no escaping.
   * @param {string} type
   * @param {string} time
   */
  toJson(type, time) {
    const fragments = Array.from(this.#fragments, ([name, series]) => `"${name}":{${[...series.values()].join()}}`);
    return `{"type":${JSON.stringify(type)},"time":"${time}",${fragments.join()}}`;
  }
}
