// The exports `script-decoding` and `encoding`, and decoders with `onMessage` as in Cumulocity's Data Preparation.

import { Context, NO_STATE } from "./context.js";
import { loadCodec } from "./codec.js";
import { reportDiscrete } from "./discrete.js";
import { callEncode, declareExports, readSettables } from "./encoder.js";
import { rememberText } from "./encoding.js";
import { currentUser, report } from "./notices.js";
import { isPlainResult, readPlainResult } from "./plain-result.js";
import { TRUST_IN_SCRIPT, chooseTime } from "./plausibility.js";
import { asList, faultText, invalidArgument, isObject, quote, refusePromise, toJson } from "./results.js";
import { EngineDate, hostCommands, inspect, setClock } from "./runner.js";
import { hasExport, loadModule, parseSettings } from "./script.js";

/**
 * @typedef {[api: string, externalId: string, externalIdType: string | undefined, body: string]} DecodedObject
 * @typedef {[objects: DecodedObject[], state: Uint8Array | null, fault: string | null]} Decoded
 *
 * @typedef {object} Decoder
 * @property {(settings: string) => string | undefined} configure Returns the source key.
 * @property {(message: ScriptMessage, arrival: number, state: Uint8Array) => Decoded} decode
 * @property {(command: import("./encoder.js").HostCommand) => import("./encoder.js").Encoded} [encode]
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

/** The argument `msg`. */
class ScriptMessage {
  /**
   * @param {string} transport
   * @param {string} topic
   * @param {string[]} wildcards
   * @param {string} clientId
   * @param {Uint8Array} payload
   * @param {number} time
   * @param {[string, string][] | null} properties
   */
  constructor(transport, topic, wildcards, clientId, payload, time, properties) {
    this.payload = payload;
    this.topic = topic;
    this.wildcards = wildcards;
    this.clientID = clientId;
    this.transportID = transport;
    this.transportFields = properties ? Object.fromEntries(properties) : {};
    this.time = new EngineDate(time);
  }

  /** A getter, so that only the scripts that use it pay for the call to the gateway. */
  get user() {
    return currentUser();
  }

  /** Scripts may use this name for a property of their own. */
  set user(value) {
    Object.defineProperty(this, "user", { value, writable: true, enumerable: true, configurable: true });
  }
}

/** What decoders can tell the gateway. The methods are on the prototype, so they cost nothing per message. */
class DecoderContext extends Context {
  /**
   * @param {unknown} subject
   * @param {unknown} [text]
   */
  notice(subject, text = subject) {
    report(String(subject), String(text));
  }

  /**
   * Reports on/off and text values. Skips `undefined` and `null`, which stand for fields that a payload lacks.
   * @param {unknown} externalId
   * @param {unknown} values
   * @param {{idType?: unknown, time?: Date | number | string}} [options]
   */
  reportValues(externalId, values, { idType = "c8y_Serial", time } = {}) {
    const device = toDevice("reportValues", externalId, idType);
    if (!isObject(values)) {
      throw invalidArgument("reportValues: the values", 'an object such as {door: "open"}', values);
    }
    const instant = time === undefined ? undefined : new EngineDate(time).getTime();
    if (Number.isNaN(instant)) throw invalidArgument("reportValues: time", "a valid date", time);
    const present = Object.entries(values).filter(([, value]) => value !== undefined && value !== null);
    for (const [name, value] of present) {
      if (typeof value !== "boolean" && typeof value !== "string") {
        const expected = "a boolean or a string (numbers belong in a measurement)";
        throw invalidArgument(`reportValues: ${name}`, expected, value);
      }
    }
    reportDiscrete(device[0], device[1], instant, present);
  }

  /**
   * Declares what one device can set, and how `encode` reaches it.
   * @param {unknown} externalId
   * @param {{commands?: unknown, address?: unknown, idType?: unknown}} [options]
   */
  declareCommands(externalId, { commands, address = "", idType = "c8y_Serial", ...others } = {}) {
    const device = toDevice("declareCommands", externalId, idType);
    if (Object.keys(others).length > 0) {
      throw invalidArgument("declareCommands: the options", "{commands, address, idType}", others);
    }
    if (typeof address !== "string") throw invalidArgument("declareCommands: address", "a string", address);
    hostCommands.declare(...device, readSettables({ commands }) ?? null, address.toWellFormed());
  }

  /**
   * Ends a command: as failed if there is a `failure`.
   * @param {unknown} externalId
   * @param {number} id
   * @param {{failure?: unknown, idType?: unknown}} [options]
   */
  acknowledge(externalId, id, { failure = null, idType = "c8y_Serial" } = {}) {
    const device = toDevice("acknowledge", externalId, idType);
    if (!Number.isSafeInteger(id) || id < 0) throw invalidArgument("acknowledge: id", "the number of a command", id);
    hostCommands.acknowledge(...device, id, failure === null ? undefined : inspect(failure).toWellFormed());
  }
}

/**
 * @param {string} method
 * @param {unknown} externalId
 * @param {unknown} idType
 * @returns {[string, string]}
 */
function toDevice(method, externalId, idType) {
  if (typeof externalId !== "string") throw invalidArgument(`${method}: the external id`, "a string", externalId);
  if (typeof idType !== "string") throw invalidArgument(`${method}: idType`, "a string", idType);
  return [externalId.toWellFormed(), idType.toWellFormed()];
}

/** @type {Decoder} */
let decoder;

/** @param {import("./script.js").Script} script */
export function loadDecoder(script) {
  const isCodec = /\b(?:decodeUplink|Decoder?)\b/.test(script.body) && !hasExport(script, "onMessage");
  decoder = isCodec ? loadCodec(script, HINT) : loadFunction(script);
}

/** @param {Decoder} loaded The decoding half of a driver. */
export function setDecoder(loaded) {
  decoder = loaded;
}

export const scriptDecoding = {
  /** @param {string} settings */
  configure: (settings) => decoder.configure(settings),

  /**
   * @param {string} transport
   * @param {string} topic
   * @param {string[]} wildcards
   * @param {string} clientId
   * @param {Uint8Array} payload
   * @param {string | null} text
   * @param {number} time
   * @param {[string, string][] | null} properties
   * @param {Uint8Array | null} state
   * @returns {Decoded}
   */
  decode(transport, topic, wildcards, clientId, payload, text, time, properties, state) {
    setClock(time);
    try {
      if (text) rememberText(payload, text);
      const message = new ScriptMessage(transport, topic, wildcards, clientId, payload, time, properties);
      return decoder.decode(message, time, state ?? NO_STATE);
    } catch (error) {
      return [[], null, faultText(error)];
    }
  },
};

export const encoding = {
  /** @param {import("./encoder.js").HostCommand} command */
  encode(command) {
    setClock(command.now);
    try {
      if (!decoder.encode) throw new TypeError("a driver sends its commands itself");
      return decoder.encode(command);
    } catch (error) {
      throw faultText(error);
    }
  },
};

/**
 * @param {import("./script.js").Script} script
 * @returns {Decoder}
 */
function loadFunction(script) {
  const exported = loadModule(script, "onMessage", HINT);
  const { onMessage, configure, sourceKey, trustTime } = exported;
  if (sourceKey !== undefined && typeof sourceKey !== "string") throw 'sourceKey must be a string, such as "{1}"';
  /** @type {unknown} */
  let settings;
  return {
    configure(text) {
      settings = parseSettings(text, (given) => {
        configure?.(given);
        declareExports(exported, given);
      });
      return sourceKey?.toWellFormed();
    },

    decode(message, arrival, state) {
      const context = new DecoderContext(settings, state);
      const results = asList(onMessage(message, context));
      const objects = [];
      for (let i = 0; i < results.length; i++) {
        const result = results[i];
        const object = isPlainResult(result)
          ? readPlainResult(result, i, arrival, trustTime === true)
          : toObject(result, i, arrival, trustTime === true);
        if (object !== undefined) objects.push(object);
      }
      const saved = Context.save(context);
      return [objects, saved === state ? null : saved, null];
    },

    encode: (command) => callEncode(exported, command, settings),
  };
}

/**
 * @param {unknown} result
 * @param {number} index
 * @param {number} arrival
 * @param {boolean} trustsTime
 * @returns {DecodedObject}
 */
function toObject(result, index, arrival, trustsTime) {
  if (!isObject(result)) throw invalid(index, "", "an object with device and values", result);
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
  const isTimeKept = trustsTime || api === "managedobjects";
  const body = toJson(isTimeKept ? payload : withPlausibleTime(payload, arrival), "payload");
  // A lone surrogate has no UTF-8 form, and would trap the instance.
  return [api, externalId.toWellFormed(), type.toWellFormed(), body];
}

/**
 * Replaces the time of a clock that is not set. An unreadable time stays, and becomes a fault later.
 * @param {Record<string, any>} payload
 * @param {number} arrival
 */
function withPlausibleTime(payload, arrival) {
  const written = payload.time;
  if (written === undefined) return payload;
  const time = written instanceof EngineDate ? written.getTime() : EngineDate.parse(written);
  if (time === arrival || Number.isNaN(time) || typeof written === "number") return payload;
  const chosen = chooseTime(time, written, arrival, false, TRUST_IN_SCRIPT);
  return chosen === time ? payload : { ...payload, time: new EngineDate(chosen) };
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
