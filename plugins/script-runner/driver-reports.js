// The messages that carry a JavaScript driver's reports through the input's queue.
//
// The topic is the device, and the payload is a JSON object of values. The runner decodes them itself, so queued
// messages do not depend on the script's version.

import { reportDiscrete } from "./discrete.js";
import { decodeUtf8, encodeUtf8 } from "./encoding.js";
import { report } from "./notices.js";
import { PayloadError, invalidArgument, isObject } from "./results.js";
import { joinKey } from "./selectors.js";
import { Measurement, numberName } from "./series.js";

/**
 * Checks the arguments of `context.report`, so that a mistake is shown with its line in the script.
 * @param {unknown} device
 * @param {unknown} values
 */
export function encodeReport(device, values) {
  if (typeof device !== "string" || device === "") {
    throw invalidArgument("report: the device", "a non-empty string", device);
  }
  if (!isObject(values)) throw invalidArgument("report: the values", "an object such as {temperature: 21.5}", values);
  const present = Object.entries(values).filter(([name, value]) => !isAbsent(name, value));
  for (const [name, value] of present) {
    if (!isValid(value)) {
      throw invalidArgument(`report: ${name}`, 'a number, a boolean, a string, null or {value: 1, unit: "W"}', value);
    }
  }
  // NaN and the infinities become `null`, so a script's own `null` needs another form.
  const encoded = present.map(([name, value]) => [name, valueOf(value) === null ? { unavailable: true } : value]);
  const json = JSON.stringify({ online: true, ...Object.fromEntries(encoded) });
  return { topic: device.toWellFormed(), payload: encodeUtf8(json) };
}

/** @param {unknown} given */
function valueOf(given) {
  return isObject(given) && "value" in given ? given.value : given;
}

/**
 * @param {string} name
 * @param {unknown} given
 */
function isAbsent(name, given) {
  return valueOf(given) === undefined || (name === "online" && valueOf(given) === null);
}

/** @param {unknown} given */
function isValid(given) {
  if (valueOf(given) === null) return true;
  if (!isObject(given)) return ["number", "boolean", "string"].includes(typeof given);
  return typeof given.value === "number" && ["string", "undefined"].includes(typeof given.unit);
}

/**
 * @param {{topic: string, payload: Uint8Array, time: Date}} message
 * @returns {import("./decoder.js").Decoded}
 */
export function decodeReport({ topic, payload, time }) {
  const values = JSON.parse(decodeUtf8(payload));
  if (!isObject(values)) throw new PayloadError("the message is not a report of a JavaScript driver");
  const measurement = new Measurement();
  /** @type {import("./discrete.js").DiscreteValue[]} */
  const discrete = [];
  for (const [key, given] of Object.entries(values)) {
    const name = joinKey("", key);
    const value = isObject(given) ? given.value : given;
    if (typeof value === "number") measurement.add(name, name, value, given.unit?.toWellFormed());
    else if (typeof value === "boolean" || typeof value === "string") discrete.push([name, value]);
    else {
      discrete.push([numberName(name, name), null]);
      if (value === null) report(`number:${name}`, `\`${name}\` is left out: the driver reported NaN or an infinity`);
    }
  }
  reportDiscrete(topic, undefined, undefined, discrete);
  if (measurement.size === 0) return [[], null, null];
  return [[["measurements", topic, undefined, measurement.toJson("telemetry", time.toISOString())]], null, null];
}
