// A decoder's result with plain values: `{device, values, units, time, type, idType}`.

import { reportDiscrete } from "./discrete.js";
import { TRUST_IN_SCRIPT, chooseTime } from "./plausibility.js";
import { invalidArgument, isObject } from "./results.js";
import { EngineDate } from "./runner.js";
import { joinKey } from "./selectors.js";
import { Measurement, numberName } from "./series.js";

const FIELDS = ["device", "values", "units", "time", "type", "idType"];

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
  for (const name of Object.keys(values)) {
    const value = values[name];
    if (typeof value === "boolean" || typeof value === "string") {
      discrete.push([name, value]);
    } else if (Number.isFinite(value) || typeof value === "bigint") {
      const unit = Object.hasOwn(units, name) ? units[name] : undefined;
      measurement.add(...splitName(name), value, unit ? readText(unit, `${path}.units.${name}`) : undefined);
    } else if (value === null || typeof value === "number") {
      discrete.push([numberName(...splitName(name)), null]);
    } else if (value !== undefined) {
      throw invalidArgument(`${path}.values.${name}`, "a number, a boolean, a string or null", value);
    }
  }
  reportDiscrete(device, idType, time, discrete);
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
  const dot = name.indexOf(".");
  const fragment = joinKey("", dot < 0 ? name : name.slice(0, dot));
  return [fragment, dot < 0 ? fragment : joinKey("", name.slice(dot + 1))];
}
