// Turns the data that a LoRaWAN codec returns into measurements.
//
// The rules are those of the built-in `json` decoder, in plugins/json and plugins/readings. The gateway's tests run its
// test cases against this implementation too.

import { reportDiscrete } from "./discrete.js";
import { confirm, excerpt, expect, report, reportNearMiss } from "./notices.js";
import { Pointer } from "./pointer.js";
import { PayloadError, isObject } from "./results.js";
import { EngineDate } from "./runner.js";
import { SeriesRules, joinKey } from "./selectors.js";
import { readFlag, readSetting } from "./settings.js";
import { Template, checkLength } from "./template.js";
import { TimeReader } from "./times.js";
import { findUnitFields, findValueObject } from "./value-objects.js";
import { LEFT_OUT, NO_READING, ON, UNAVAILABLE, ValueReader, canFail, isReading } from "./values.js";

/** The settings that `SeriesMapping` reads. */
export const SERIES_SETTINGS = [
  "device", "trimDevice", "idType", "type", "root", "time", "timeZone", "timeFormat", "trustTime", "include", "exclude",
  "units", "rename", "events", "booleans", "states", "numericStrings", "numbersWithUnits", "valueObjects",
  "decimalSeparator",
];

const MAX_DEPTH = 32;
/** The API allows 1,000 fields, including those that are not fragments. */
const MAX_SERIES = 990;
/** The gateway keeps 16 notices of a message. The rest is reserved for those about its time and its device. */
const MAX_VALUE_NOTICES = 10;

/** Top-level fields that the API interprets or ignores. */
const RESERVED_FRAGMENTS = new Set(["id", "self", "source", "type", "time", "creationTime", "lastUpdated"]);

/**
 * @typedef {object} Collected What one object of the data has given so far.
 * @property {unknown[]} scopes Where pointers are looked up.
 * @property {Measurement} measurement
 * @property {Parameters<Measurement["add"]>[]} deferred Version 0.5 left out the texts that are now read by default. They
 *   come last, so that they take no other's name.
 * @property {{type: string, text: string}[]} events
 * @property {import("./discrete.js").DiscreteValue[]} discrete
 * @property {import("./value-objects.js").ObjectUnit} [objectUnit] The nearest unit that the data has in another field,
 *   on the way to the current value.
 */

export class SeriesMapping {
  /** @type {Set<string>} The subjects of the current uplink's notices about values. */
  #leftOut = new Set();
  /** @type {Set<string>} The device, type, time and first series of each of the current uplink's measurements. */
  #written = new Set();

  /** @param {Record<string, unknown>} settings */
  constructor(settings) {
    this.device = readSetting(settings, "device", "a string", (text) => new Template("device", text));
    this.trimsDevice = readFlag(settings, "trimDevice");
    this.idType = readSetting(settings, "idType", "a string", checkLength)?.toWellFormed();
    this.type = readSetting(settings, "type", "a string", (text) => new Template("type", text));
    this.root = readSetting(settings, "root", "a string", (text) => new Pointer(text));
    this.time = readSetting(settings, "time", "a string", (text) => new Pointer(text));
    this.times = new TimeReader(settings);
    this.values = new ValueReader(settings);
    this.readsValueObjects = readSetting(settings, "valueObjects", "a boolean", Boolean) ?? true;
    this.rules = new SeriesRules(settings);
    /** The values at these pointers give no series. */
    this.pointers = [this.device?.pointers, this.type?.pointers, this.time].flatMap((pointers) => pointers ?? []);
  }

  /** Tells the gateway which settings should match some uplink. */
  declareExpectations() {
    const { root, time, times } = this;
    if (root) expect("root", `no uplink has had \`${root.text}\`, so nothing is stored; correct the setting \`root\``);
    if (time) {
      expect("time", `no uplink has had \`${time.text}\`, so the uplink's time is used; correct the setting \`time\``);
    } else if (times.format || times.zone !== undefined) {
      expect("time", "`timeZone` and `timeFormat` have no effect, and the uplink's time is used; set `time`");
    }
    this.rules.declareExpectations();
  }

  /** @param {import("./template.js").Placeholders} placeholders */
  externalId(placeholders) {
    return this.device?.render(placeholders, this.trimsDevice) ?? placeholders.devEui;
  }

  /**
   * Returns one measurement, or one for each element of an array of objects. Omits those without series.
   * @param {unknown} data
   * @param {import("./uplink.js").Uplink} uplink
   * @param {import("./template.js").MessageOrigin} message
   * @returns {import("./decoder.js").DecodedObject[]}
   */
  toObjects(data, uplink, message) {
    this.#leftOut.clear();
    this.#written.clear();
    this.rules.startMessage();
    const root = this.root ? this.root.find([data]) : data;
    const isList = Array.isArray(root) && root.every(isObject);
    const parts = isList ? root : [root];
    const objects = parts.flatMap((part) => this.#convert(part, isList ? [part, data] : [data], uplink, message));
    if (this.root) checkPointer("root", this.root, [data]);
    if (this.time) checkPointer("time", this.time, isList ? [data, ...root] : [data]);
    this.rules.reportUsage();
    return objects;
  }

  /**
   * @param {unknown} part
   * @param {unknown[]} scopes
   * @param {import("./uplink.js").Uplink} uplink
   * @param {import("./template.js").MessageOrigin} message
   */
  #convert(part, scopes, uplink, message) {
    // A bare number is named after the topic.
    const fields = isObject(part) ? part : { [this.root?.keys.at(-1) ?? nameOfTopic(message.topic)]: part };
    /** @type {Collected} */
    const collected = { scopes, measurement: new Measurement(), deferred: [], events: [], discrete: [] };
    this.#visitFields(fields, "", "", "", 1, collected);
    const { measurement, deferred, events, discrete } = collected;
    for (const series of deferred) measurement.add(...series);
    const hasObjects = measurement.size > 0 || events.length > 0;
    if (!hasObjects && discrete.length === 0) return [];

    const placeholders = { scopes, message, devEui: uplink.device };
    const written = this.time?.find(scopes);
    let externalId;
    let instant;
    try {
      externalId = this.externalId(placeholders);
      instant = written === undefined ? uplink.time : this.times.read(written, uplink.time);
    } catch (error) {
      if (hasObjects) throw error;
      // Status messages often lack the fields of readings.
      return [];
    }
    if (externalId !== externalId.trim()) {
      report("device:spaces", `the device ${excerpt(externalId)} has spaces around its name, which make it another ` +
        "device; set `trimDevice` to true");
    }
    const time = new EngineDate(instant).toISOString();
    const externalIdType = this.idType;
    if (discrete.length > 0) reportDiscrete(externalId, externalIdType, Math.trunc(instant), discrete);
    /** @type {import("./decoder.js").DecodedObject[]} */
    const objects = events.map((event) => ["events", externalId, externalIdType, JSON.stringify({ ...event, time })]);
    if (measurement.size > 0) {
      const type = this.type?.render(placeholders) ?? "telemetry";
      if (scopes.length > 1) this.#checkIsDistinct([externalId, type, written], measurement.firstName);
      objects.push(["measurements", externalId, externalIdType, measurement.toJson(type, time)]);
    }
    return objects;
  }

  /**
   * Reports elements of an array that nothing tells apart.
   * @param {unknown[]} identity
   * @param {string} series
   */
  #checkIsDistinct(identity, series) {
    const key = [...identity.map((part) => (part instanceof EngineDate ? part.getTime() : part)), series].join("\n");
    if (this.#written.has(key)) {
      report("array", `several objects of an array give \`${series}\` for the same device, type and time; tell them ` +
        "apart with a pointer in `time`, `device` or `type`");
    }
    this.#written.add(key);
  }

  /**
   * Collects the values in the fields of an object.
   * @param {Record<string, any>} object
   * @param {string} lastName The last key on the way to the object that is not an index.
   * @param {string} fragment Empty for the outermost object, whose keys are the fragments.
   * @param {string} series
   * @param {number} depth The depth of the fields.
   * @param {Collected} collected
   */
  #visitFields(object, lastName, fragment, series, depth, collected) {
    const keys = Object.keys(object);
    const valueObject = findValueObject(object, keys);
    const unitFields = findUnitFields(object, keys);
    const outerUnit = collected.objectUnit;
    for (const key of keys) {
      if (this.readsValueObjects && key === valueObject?.unitKey) continue;
      const isValue = key === valueObject?.valueKey;
      collected.objectUnit = (isValue ? valueObject.unit : undefined) ?? unitFields?.get(key) ?? outerUnit;
      if (fragment === "") {
        this.#visit(object, key, key, joinKey("", key), "", depth, collected);
      } else if (isValue && this.readsValueObjects) {
        this.#visit(object, key, lastName, fragment, series, depth, collected);
      } else {
        this.#visit(object, key, key, fragment, joinKey(series, key), depth, collected);
      }
    }
    collected.objectUnit = outerUnit;
  }

  /**
   * Collects the values in `parent[key]`.
   * @param {Record<string, any>} parent
   * @param {string} key
   * @param {string} lastName The last key on the way to the value that is not an index.
   * @param {string} fragment
   * @param {string} series Empty at the top level.
   * @param {number} depth
   * @param {Collected} collected
   */
  #visit(parent, key, lastName, fragment, series, depth, collected) {
    const value = parent[key];
    if (typeof value === "object" && value !== null) {
      if (depth === MAX_DEPTH) throw new PayloadError(`the decoded data is nested more than ${MAX_DEPTH} levels deep`);
      if (Array.isArray(value)) {
        for (const index of Object.keys(value)) {
          this.#visit(value, index, lastName, fragment, joinKey(series, index), depth + 1, collected);
        }
      } else {
        this.#visitFields(value, lastName, fragment, series, depth + 1, collected);
      }
      return;
    }
    const { rules, pointers } = this;
    const name = series || fragment;
    rules.observe(fragment, name);
    if (!rules.keeps(fragment, name)) return;
    if (pointers.length > 0 && pointers.some((pointer) => pointer.refersTo(collected.scopes, parent, key))) return;
    if (Number.isFinite(value) || typeof value === "bigint") {
      this.#add(fragment, name, { value }, collected);
    } else if (value === null || ["string", "boolean", "number"].includes(typeof value)) {
      this.#visitText(String(value), lastName, fragment, name, collected);
    }
  }

  /**
   * @param {string} fragment
   * @param {string} series
   * @param {import("./values.js").Reading} reading Its unit is that in a text such as `21.5 °C`.
   * @param {Collected} collected
   */
  #add(fragment, series, { value, unit: writtenUnit, isByDefault }, { measurement, deferred, objectUnit }) {
    const { rules } = this;
    const unit = rules.unit(fragment, series) ?? writtenUnit ?? objectUnit?.text;
    if (unit === undefined && objectUnit !== undefined) this.#reportLostUnit(selector(fragment, series), objectUnit);
    if (isByDefault) {
      deferred.push([...rules.rename(fragment, series), value, unit]);
    } else {
      measurement.add(...rules.rename(fragment, series), value, unit);
    }
  }

  /**
   * @param {string} name
   * @param {import("./value-objects.js").ObjectUnit} unit
   */
  #reportLostUnit(name, { problem }) {
    if (this.#leftOut.size < MAX_VALUE_NOTICES) {
      this.#leftOut.add(`unit:${name}`);
      report(`unit:${name}`,
        `\`${name}\` is stored without its unit, because the unit ${problem}; give it a unit in \`units\``);
    }
  }

  /**
   * @param {string} text
   * @param {string} key
   * @param {string} fragment
   * @param {string} series
   * @param {Collected} collected
   */
  #visitText(text, key, fragment, series, collected) {
    const { events, discrete } = collected;
    const { rules } = this;
    if (rules.isEvent(fragment, series)) {
      if (NO_READING.test(text.trim())) return;
      const type = selector(...rules.rename(fragment, series));
      events.push({ type, text });
      discrete.push([type, text]);
      return;
    }
    const result = this.values.read(key, text.trim());
    if (typeof result === "object") {
      this.#add(fragment, series, result, collected);
      return;
    }
    if ((result === "notFinite" || UNAVAILABLE.test(text.trim())) && canFail(key)) {
      discrete.push([numberName(...rules.rename(fragment, series)), null]);
    }
    if (result === undefined || !isReading(result, key)) return;
    const isDiscrete = result === "onOff" || result === "text";
    if (isDiscrete) {
      const value = result === "onOff" ? ON.test(text.trim()) : text.trim();
      discrete.push([selector(...rules.rename(fragment, series)), value]);
    }
    if (this.#leftOut.size < MAX_VALUE_NOTICES) {
      const [kind, explanation] = LEFT_OUT[result];
      const name = selector(fragment, series);
      const scope = isDiscrete ? " of measurements and outputs" : "";
      this.#leftOut.add(`${kind}:${name}`);
      report(`${kind}:${name}`,
        `\`${name}\` is left out${scope}: ${excerpt(text)} ${explanation}, or add the name to \`exclude\``);
    }
  }
}

/**
 * Confirms that a pointer matches, or reports what the user probably meant.
 * @param {string} setting
 * @param {Pointer} pointer
 * @param {unknown[]} scopes
 */
function checkPointer(setting, pointer, scopes) {
  if (pointer.find(scopes) !== undefined) return confirm(setting);
  const similar = pointer.findSimilar(scopes[0]) ?? pointer.findSimilar(scopes[1]);
  if (similar !== undefined) reportNearMiss(setting, setting, pointer.text, similar);
}

/**
 * Returns the name of a value as a user writes it in the settings.
 * @param {string} fragment
 * @param {string} series
 */
function selector(fragment, series) {
  return fragment === series ? fragment : `${fragment}.${series}`;
}

/**
 * Returns the name that a device shows for a number, after `Measurement.add` has avoided the reserved names.
 * @param {string} fragment
 * @param {string} series
 */
export function numberName(fragment, series) {
  return selector(RESERVED_FRAGMENTS.has(fragment) ? `${fragment}_` : fragment, series === "value" ? "value_" : series);
}

/** @param {string} topic */
function nameOfTopic(topic) {
  const levels = topic.split("/").filter((level) => level !== "" && level !== "state");
  return levels.at(-1) ?? "state";
}

/** The series of one measurement. */
export class Measurement {
  /** @type {Map<string, string>} The JSON text of each fragment's series. */
  #fragments = new Map();
  /** @type {Set<string>} Each fragment and series, separated by a quote, which no name contains. */
  #names = new Set();
  size = 0;
  firstName = "";

  /**
   * Appends `_` to a reserved name, and `_2`, `_3` and so on to a duplicate.
   * @param {string} fragment
   * @param {string} name
   * @param {number | bigint} value
   * @param {string | undefined} unit
   */
  add(fragment, name, value, unit) {
    if (this.size++ === MAX_SERIES) throw new PayloadError(`a measurement would have more than ${MAX_SERIES} series`);
    this.firstName ||= selector(fragment, name);
    if (RESERVED_FRAGMENTS.has(fragment)) fragment += "_";
    if (name === "value") name += "_";
    let unique = name;
    for (let suffix = 2; this.#names.has(`${fragment}"${unique}`); suffix++) unique = `${name}_${suffix}`;
    this.#names.add(`${fragment}"${unique}`);
    const series = `"${unique}":{"value":${value}${unit === undefined ? "" : `,"unit":${JSON.stringify(unit)}`}}`;
    const earlier = this.#fragments.get(fragment);
    this.#fragments.set(fragment, earlier === undefined ? series : `${earlier},${series}`);
  }

  /**
   * Names from `joinKey` need no escaping.
   * @param {string} type
   * @param {string} time
   */
  toJson(type, time) {
    let fragments = "";
    this.#fragments.forEach((series, name) => {
      fragments += `,"${name}":{${series}}`;
    });
    return `{"type":${JSON.stringify(type)},"time":"${time}"${fragments}}`;
  }
}
