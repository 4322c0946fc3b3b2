// Reads the JSON events of the LoRaWAN network servers ChirpStack and The Things Stack (TTN).

import { decodeBase64, decodeUtf8 } from "./encoding.js";
import { PayloadError, isObject, quote } from "./results.js";
import { EngineDate } from "./runner.js";

/** Each event has only one of these fields, so the key is the device's EUI. */
export const SOURCE_KEY = "{/deviceInfo/devEui}{/end_device_ids/dev_eui}{/devEUI}";

/** @typedef {{device: string, bytes: number[], fPort: number, time: number}} Uplink */

/**
 * Returns the uplink in an event, or nothing if it is another kind of event or has no payload.
 * @param {Uint8Array} payload
 * @param {number} arrivalTime Used if the event has no time.
 * @returns {Uplink | undefined}
 */
export function parseUplink(payload, arrivalTime) {
  const fields = findFields(parseEvent(payload));
  if (!fields?.data) return undefined;
  const { eui, name, data, fPort, time } = fields;
  return {
    // TTN does not require an EUI for devices that are activated by personalization.
    device: eui === undefined && typeof name === "string" ? name.toWellFormed() : parseEui(eui),
    bytes: Array.from(parseBase64(data, "payload")),
    fPort: fPort ?? 0,
    time: time === undefined || time === null ? arrivalTime : parseTime(time),
  };
}

/** @param {Uint8Array} payload */
function parseEvent(payload) {
  try {
    return JSON.parse(decodeUtf8(payload));
  } catch {
    throw new PayloadError("the payload is not JSON; a LoRaWAN codec needs the JSON events of ChirpStack or TTN");
  }
}

/**
 * @param {unknown} event
 * @returns {{eui: unknown, name?: unknown, data: unknown, fPort?: number, time: unknown} | undefined}
 */
function findFields(event) {
  if (isObject(event)) {
    // ChirpStack 4
    if (isObject(event.deviceInfo)) {
      return { eui: event.deviceInfo.devEui, data: event.data, fPort: event.fPort, time: event.time };
    }
    // TTN
    if (isObject(event.end_device_ids)) {
      const { dev_eui: eui, device_id: name } = event.end_device_ids;
      const { frm_payload: data, f_port: fPort, received_at: time } = event.uplink_message ?? {};
      return { eui, name, data, fPort, time: event.received_at ?? time };
    }
    // ChirpStack 3
    if ("devEUI" in event) {
      const time = event.publishedAt ?? event.rxInfo?.[0]?.time;
      return { eui: event.devEUI, data: event.data, fPort: event.fPort, time };
    }
    // Downlinks that applications publish, which a filter that ends in `#` also matches.
    if ("devEui" in event || "downlinks" in event || "confirmed" in event) return undefined;
  }
  throw new PayloadError("the payload is not an event of ChirpStack or TTN: it has no deviceInfo or end_device_ids");
}

/** @param {unknown} eui Hexadecimal, or Base64 in ChirpStack 3. */
function parseEui(eui) {
  if (typeof eui === "string") {
    if (/^[\da-f]{16}$/i.test(eui)) return eui.toLowerCase();
    if (/^[\w+/-]{11}=$/.test(eui)) return parseBase64(eui, "device EUI").toHex();
  }
  throw new PayloadError(`the uplink's device EUI must be 16 hexadecimal digits, not ${quote(eui)}`);
}

/**
 * @param {any} text
 * @param {string} name
 */
function parseBase64(text, name) {
  try {
    return decodeBase64(text);
  } catch {
    throw new PayloadError(`the uplink's ${name} is not Base64: ${quote(text)}`);
  }
}

/** @param {unknown} text */
function parseTime(text) {
  const time = typeof text === "string" ? EngineDate.parse(text) : NaN;
  if (Number.isNaN(time)) throw new PayloadError(`the uplink's time is not an ISO 8601 timestamp: ${quote(text)}`);
  return time;
}
