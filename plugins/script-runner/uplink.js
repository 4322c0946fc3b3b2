// Reads the JSON events of the LoRaWAN network servers ChirpStack and The Things Stack (TTN).

import { decodeBase64, decodeUtf8 } from "./encoding.js";
import { report } from "./notices.js";
import { PayloadError, isObject, quote } from "./results.js";
import { EngineDate } from "./runner.js";

/** Each event has only one of these fields, so the key is the device's EUI. */
export const SOURCE_KEY = "{/deviceInfo/devEui}{/end_device_ids/dev_eui}{/devEUI}";

/** @typedef {{device: string, bytes: number[], fPort: number, time: number}} Uplink */

/**
 * @typedef {object} EventFields
 * @property {unknown} eui
 * @property {unknown} [name]
 * @property {unknown} data
 * @property {number} [fPort]
 * @property {unknown} time
 * @property {unknown} [keyEnvelope] Present if the network server cannot decrypt the payload.
 */

/**
 * Returns the uplink in an event, or nothing if it is another kind of event, or has no payload for the application.
 * @param {unknown} event
 * @param {number} arrivalTime Used if the event has no time.
 * @param {number[] | undefined} extraPorts The setting of that name.
 * @returns {Uplink | undefined}
 */
export function parseUplink(event, arrivalTime, extraPorts) {
  const fields = findFields(event);
  if (!fields?.data) return undefined;
  const { data, time, keyEnvelope } = fields;
  // Network servers leave out fields that are zero.
  const fPort = fields.fPort ?? 0;
  if (isReservedPort(fPort) && !extraPorts?.includes(fPort)) {
    if (extraPorts === undefined && fPort !== 0) {
      report(`port:${fPort}`, `uplinks on port ${fPort} are left out, because LoRaWAN reserves it; set ` +
        `\`extraPorts\` to [${fPort}] if the device sends readings there, or else to []`);
    }
    return undefined;
  }
  if (keyEnvelope) {
    throw new PayloadError("the uplink's payload is encrypted end to end, so a codec cannot read it; let the network " +
      "server decrypt payloads, by giving it the key that wraps the AppSKey");
  }
  return {
    device: deviceOf(event, fields),
    bytes: Array.from(parseBase64(data, "payload")),
    fPort,
    time: time === undefined || time === null ? arrivalTime : parseTime(time),
  };
}

/**
 * Returns the EUI of an event's device.
 * @param {unknown} event
 */
export function deviceOf(event, fields = findFields(event)) {
  const { eui, name } = fields ?? {};
  // TTN does not require an EUI for devices that are activated by personalization.
  return eui === undefined && typeof name === "string" ? name.toWellFormed() : parseEui(eui);
}

/**
 * Port 0 carries MAC commands, 200 to 203 multicast setup, fragments, clock synchronization and firmware management,
 * and those from 224 on certification tests and relays.
 * @param {number} port
 */
function isReservedPort(port) {
  return port === 0 || (port >= 200 && port <= 203) || port >= 224;
}

/** @param {Uint8Array} payload */
export function parseEvent(payload) {
  try {
    return JSON.parse(decodeUtf8(payload));
  } catch {
    throw new PayloadError("the payload is not JSON; a LoRaWAN codec needs the JSON events of ChirpStack or TTN");
  }
}

/**
 * @param {unknown} event
 * @returns {EventFields | undefined}
 */
function findFields(event) {
  if (isObject(event)) {
    // ChirpStack 4
    if (isObject(event.deviceInfo)) {
      const { data, fPort, time, joinServerContext: keyEnvelope } = event;
      return { eui: event.deviceInfo.devEui, data, fPort, time, keyEnvelope };
    }
    // TTN
    if (isObject(event.end_device_ids)) {
      const { dev_eui: eui, device_id: name } = event.end_device_ids;
      const uplink = event.uplink_message ?? {};
      const { frm_payload: data, f_port: fPort, received_at: time, app_s_key: keyEnvelope } = uplink;
      return { eui, name, data, fPort, time: event.received_at ?? time, keyEnvelope };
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
