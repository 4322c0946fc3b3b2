// The `decoding` export, and decoders that export `onMessage` as in Cumulocity's Data Preparation.

import { Context } from "./context.js";
import { loadCodec } from "./codec.js";
import { asList, faultText, isObject, quote, refusePromise, toJson } from "./results.js";
import { EngineDate, setClock } from "./runner.js";
import { loadModule, parseSettings, stripExports } from "./script.js";

/**
 * @typedef {object} RawMessage
 * @property {string} transport
 * @property {string} topic
 * @property {string[]} wildcards
 * @property {string} clientId
 * @property {Uint8Array} payload
 * @property {number} time
 * @property {{name: string, value: string}[]} properties
 *
 * @typedef {{api: string, externalId: string, externalIdType: string | undefined, body: string}} DecodedObject
 *
 * @typedef {object} Decoder
 * @property {(settings: string) => {sourceKey: string | undefined}} configure
 * @property {(message: RawMessage, state: Uint8Array) => {objects: DecodedObject[], state: Uint8Array}} decode
 */

const HINT =
  "write `export function onMessage(msg, context)`, or upload a LoRaWAN codec with decodeUplink, Decoder or Decode";

/** The API of each `cumulocityType`. */
const APIS = new Map([
  ["measurement", "measurements"],
  ["event", "events"],
  ["alarm", "alarms"],
  ["managedObject", "managedobjects"],
]);

/** @type {Decoder} */
let decoder;

/** @param {string} script */
export function loadDecoder(script) {
  const isCodec = /\b(?:decodeUplink|Decoder?)\b/.test(script) && !stripExports(script).exports.has("onMessage");
  decoder = isCodec ? loadCodec(script, HINT) : loadFunction(script);
}

/** @type {Decoder} */
export const decoding = {
  configure: (settings) => decoder.configure(settings),

  decode(message, state) {
    setClock(message.time);
    try {
      return decoder.decode(message, state);
    } catch (error) {
      throw faultText(error);
    }
  },
};

/**
 * @param {string} script
 * @returns {Decoder}
 */
function loadFunction(script) {
  const { onMessage, configure, sourceKey } = loadModule(script, HINT);
  if (sourceKey !== undefined && typeof sourceKey !== "string") throw 'sourceKey must be a string, such as "{1}"';
  /** @type {unknown} */
  let settings;
  return {
    configure(text) {
      settings = parseSettings(text, configure);
      return { sourceKey: sourceKey?.toWellFormed() };
    },

    decode({ transport, topic, wildcards, clientId, payload, time, properties }, state) {
      const msg = {
        payload,
        topic,
        wildcards,
        clientID: clientId,
        transportID: transport,
        transportFields: properties.length === 0 ? {} : Object.fromEntries(properties.map((p) => [p.name, p.value])),
        time: new EngineDate(time),
      };
      const context = new Context(settings, state);
      const results = asList(onMessage(msg, context));
      const objects = [];
      for (let i = 0; i < results.length; i++) objects.push(toObject(results[i], i));
      return { objects, state: Context.save(context) };
    },
  };
}

/**
 * @param {unknown} result
 * @param {number} index
 * @returns {DecodedObject}
 */
function toObject(result, index) {
  if (!isObject(result)) throw invalid(index, "", "an object with cumulocityType, payload and externalSource", result);
  const { cumulocityType, payload, externalSource } = result;
  const api = APIS.get(cumulocityType);
  if (api === undefined) {
    refusePromise(result);
    if (cumulocityType === "operation") throw new TypeError(`result[${index}]: a decoder cannot create operations`);
    throw invalid(index, ".cumulocityType", "measurement, event, alarm or managedObject", cumulocityType);
  }
  if (!isObject(payload)) throw invalid(index, ".payload", "an object", payload);
  const source = Array.isArray(externalSource) ? externalSource[0] : undefined;
  if (!isObject(source)) throw invalid(index, ".externalSource", "[{externalId, type}]", externalSource);
  const { externalId, type = "c8y_Serial" } = source;
  if (typeof externalId !== "string" || externalId === "") {
    throw invalid(index, ".externalSource[0].externalId", "a non-empty string", externalId);
  }
  if (typeof type !== "string" || type === "") {
    throw invalid(index, ".externalSource[0].type", "a non-empty string", type);
  }
  // A lone surrogate has no UTF-8 form, and would trap the instance.
  return {
    api,
    externalId: externalId.toWellFormed(),
    externalIdType: type.toWellFormed(),
    body: toJson(payload, "payload"),
  };
}

/**
 * @param {number} index
 * @param {string} field
 * @param {string} expected
 * @param {unknown} found
 */
function invalid(index, field, expected, found) {
  return new TypeError(`result[${index}]${field} must be ${expected}, not ${quote(found)}`);
}
