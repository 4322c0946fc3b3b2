// A decoder's result with plain values: `{device, values, units, time, type, idType}`.

import { reportDiscrete } from "./discrete.js";
import { TRUST_IN_SCRIPT, chooseTime } from "./plausibility.js";
import { invalidArgument, isObject } from "./results.js";
import { EngineDate } from "./runner.js";
import { joinKey } from "./selectors.js";
import { Measurement, numberName } from "./series.js";

const FIELDS = ["device", "values", "units", "time", "type", "idType"];
/** With more names than this, all are forgotten. */
const MAX_KNOWN_NAMES = 1000;
const MAX_KNOWN_NAME_LENGTH = 80;

/** @type {Map<string, [string, string]>} The results of `splitName`, whose regular expression is slow. */
const knownNames = new Map();

/**
 * @param {any} result
 * @returns {result is Record<string, any>}
 */
export function isPlainResult(result) {
  return result?.cumulocityType === undefined && isObject(result) && ("values" in result || "device" in result);
}

/**
 * Reports the on/off, text and unavailable values, and returns the measurement for the numbers, if there are any.
 * @param {Record<string, any>} result
 * @param {number} index
 * @param {number} arrival
 * @param {boolean} trustsTime
 * @returns {import("./decoder.js").DecodedObject | undefined}
 */
export function readPlainResult(result, index, arrival, trustsTime) {
  const path = `result[${index}]`;
  const unknown = Object.keys(result).find((name) => !FIELDS.includes(name));
  if (unknown !== undefined) throw new TypeError(`${path}.${unknown} is unknown; the fields are ${FIELDS.join(", ")}`);
  const { values, units = {} } = result;
  const device = readText(result.device, `${path}.device`);
  const idType = readText(result.idType ?? "c8y_Serial", `${path}.idType`);
  const type = readText(result.type ?? "telemetry", `${path}.type`);
  if (!isObject(values)) throw invalidArgument(`${path}.values`, "an object such as {temperature: 21.5}", values);
  if (!isObject(units)) throw invalidArgument(`${path}.units`, 'an object such as {temperature: "°C"}', units);
  const time = readTime(result.time, `${path}.time`, arrival, trustsTime);

  const measurement = new Measurement();
  /** @type {import("./discrete.js").DiscreteValue[]} */
  const discrete = [];
  const names = Object.keys(values);
  // Iterators and spread arguments are slow in QuickJS.
  for (let i = 0; i < names.length; i++) {
    const name = names[i];
    const value = values[name];
    if (typeof value === "boolean" || typeof value === "string") {
      discrete.push([name, value]);
    } else if (Number.isFinite(value) || typeof value === "bigint") {
      const unit = Object.hasOwn(units, name) ? units[name] : undefined;
      const parts = splitName(name);
      measurement.add(parts[0], parts[1], value, unit ? readText(unit, `${path}.units.${name}`) : undefined);
    } else if (value === null || typeof value === "number") {
      discrete.push([numberName(...splitName(name)), null]);
    } else if (value !== undefined) {
      throw invalidArgument(`${path}.values.${name}`, "a number, a boolean, a string or null", value);
    }
  }
  if (discrete.length > 0) reportDiscrete(device, idType, time, discrete);
  if (measurement.size === 0) return undefined;
  return ["measurements", device, idType, measurement.toJson(type, new EngineDate(time).toISOString())];
}

/**
 * @param {unknown} text
 * @param {string} path
 */
function readText(text, path) {
  if (typeof text !== "string" || text === "") throw invalidArgument(path, "a non-empty string", text);
  // A lone surrogate has no UTF-8 form, and would trap the instance.
  return text.toWellFormed();
}

/**
 * @param {any} written
 * @param {string} path
 * @param {number} arrival
 * @param {boolean} trustsTime
 */
function readTime(written, path, arrival, trustsTime) {
  if (written === undefined || written === null) return arrival;
  const time = new EngineDate(written).getTime();
  if (Number.isNaN(time)) throw invalidArgument(path, "a Date, an ISO 8601 time or Unix milliseconds", written);
  return time === arrival ? time : chooseTime(time, written, arrival, trustsTime, TRUST_IN_SCRIPT);
}

/**
 * Returns the fragment and the series of a name such as `temperature` or `ENERGY.Power`.
 * @param {string} name
 * @returns {[string, string]}
 */
function splitName(name) {
  const known = knownNames.get(name);
  if (known !== undefined) return known;
  const dot = name.indexOf(".");
  const fragment = joinKey("", dot < 0 ? name : name.slice(0, dot));
  /** @type {[string, string]} */
  const parts = [fragment, dot < 0 ? fragment : joinKey("", name.slice(dot + 1))];
  if (knownNames.size === MAX_KNOWN_NAMES) knownNames.clear();
  if (name.length <= MAX_KNOWN_NAME_LENGTH) knownNames.set(name, parts);
  return parts;
}
