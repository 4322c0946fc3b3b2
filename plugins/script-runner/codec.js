// Runs a vendor's LoRaWAN codec on the uplinks of a network server, and on commands.
//
// Codecs are written for servers that start a new JavaScript context for each uplink. Many assign to undeclared
// variables, or collect their result in a top-level variable. To keep one device's values out of another's, the file's
// top level runs again for each uplink, and the globals that it created are deleted afterwards.

/* global console */

import { NO_STATE } from "./context.js";
import { Downlinks } from "./downlinks.js";
import { PayloadError, asList, isObject, quote, refusePromise } from "./results.js";
import { EngineDate, inspect, setClock } from "./runner.js";
import { compile, loadError, parseSettings } from "./script.js";
import { SERIES_SETTINGS, SeriesMapping } from "./series.js";
import { readSetting, refuseUnknown } from "./settings.js";
import { SOURCE_KEY, parseEvent, parseUplink } from "./uplink.js";

/** In order of preference: the LoRaWAN standard TS013, TTN 2 and ChirpStack 3. */
const ENTRY_POINTS = ["decodeUplink", "Decoder", "Decode"];
const FUNCTIONS = [...ENTRY_POINTS, "encodeDownlink"];
const ENCODER = FUNCTIONS.length - 1;
const SETTINGS = ["variables", "extraPorts", ...SERIES_SETTINGS, "commands"];

const globals = /** @type {Record<string, unknown>} */ (globalThis);

/**
 * @param {import("./script.js").Script} script
 * @param {string} hint What the script should look like.
 * @returns {import("./decoder.js").Decoder}
 */
export function loadCodec(script, hint) {
  const lookups = FUNCTIONS.map((name) => `typeof ${name} === "function" ? ${name} : module?.exports?.${name}`);
  /** @type {<T>(use: (functions: any[]) => T) => T} */
  let withCodec;
  let entry;
  setClock(0);
  try {
    withCodec = isolated(compile(script, "", `;return [${lookups.join(", ")}];`));
    entry = withCodec((functions) => functions.findIndex((value) => typeof value === "function"));
  } catch (error) {
    throw loadError(error, script);
  }
  if (entry < 0 || entry === ENCODER) throw `the script has no function to call; ${hint}`;
  return new Codec(withCodec, entry);
}

class Codec {
  #withCodec;
  #entry;
  #mapping = new SeriesMapping({});
  /** As JSON. Each call gets its own copy, because codecs may change it. */
  #variables = "{}";
  /** @type {number[] | undefined} */
  #extraPorts;
  /** @type {Downlinks | undefined} */
  #downlinks;

  /**
   * @param {<T>(use: (functions: any[]) => T) => T} withCodec
   * @param {number} entry An index into `ENTRY_POINTS`.
   */
  constructor(withCodec, entry) {
    this.#withCodec = withCodec;
    this.#entry = entry;
  }

  /** @param {string} text */
  configure(text) {
    parseSettings(text, (given) => {
      const settings = given ?? {};
      if (!isObject(settings)) throw new Error("the settings must be a JSON object");
      refuseUnknown(settings, SETTINGS);
      this.#variables = readSetting(settings, "variables", "an object", JSON.stringify) ?? "{}";
      this.#extraPorts = readSetting(settings, "extraPorts", "an array of whole numbers", (ports) => ports);
      this.#mapping = new SeriesMapping(settings);
      this.#downlinks = readSetting(settings, "commands", "an object", (commands) => this.#parseCommands(commands));
    });
    this.#mapping.declareExpectations();
    this.#downlinks?.declareDefaults();
    return this.#mapping.device?.hasUser ? `{user} ${SOURCE_KEY}` : SOURCE_KEY;
  }

  /** @param {unknown} commands */
  #parseCommands(commands) {
    setClock(0);
    const canEncode = this.#withCodec((functions) => typeof functions[ENCODER] === "function");
    if (!canEncode) throw new Error("the codec has no function encodeDownlink; append the vendor's encoder to it");
    return new Downlinks(commands, this.#mapping);
  }

  /** @type {import("./decoder.js").Decoder["decode"]} */
  decode({ payload, topic, wildcards, clientID: clientId }, arrival) {
    const origin = { topic, wildcards, clientId };
    const event = parseEvent(payload);
    const uplink = parseUplink(event, arrival, this.#extraPorts);
    if (uplink === undefined) {
      this.#downlinks?.reportResult(event, origin);
      return [[], NO_STATE, null];
    }
    this.#downlinks?.declareDevice(event, origin);
    // The network server may pass on the time of a radio gateway whose clock is not set.
    uplink.time = this.#mapping.times.choose(uplink.time, new EngineDate(uplink.time), arrival);
    setClock(uplink.time);
    const entry = this.#entry;
    const data = this.#withCodec((functions) => call(entry, functions[entry], uplink, JSON.parse(this.#variables)));
    return [this.#mapping.toObjects(data, uplink, origin), NO_STATE, null];
  }

  /** @param {import("./encoder.js").HostCommand} command */
  encode(command) {
    if (this.#downlinks === undefined) throw new PayloadError("the codec's settings have no `commands`");
    return this.#downlinks.encode(command, (data) => {
      const input = { data, variables: JSON.parse(this.#variables) };
      const result = this.#withCodec(({ [ENCODER]: encodeDownlink }) => encodeDownlink(input));
      return checkResult(result, command.externalId, "encodeDownlink must return {bytes, fPort, warnings, errors}");
    });
  }
}

/**
 * Returns a function that runs the codec's top level, passes its functions to `use`, and restores the globals.
 * @param {() => any[]} runTopLevel
 * @returns {<T>(use: (functions: any[]) => T) => T}
 */
function isolated(runTopLevel) {
  const original = Object.assign(Object.create(null), globals);
  return (use) => {
    // Codecs that are also used with Node.js assign to these.
    globals.module = { exports: (globals.exports = {}) };
    try {
      return use(runTopLevel());
    } finally {
      for (const name of Object.keys(globals)) if (!(name in original)) delete globals[name];
      Object.assign(globals, original);
    }
  };
}

/**
 * Calls the codec and returns the decoded data.
 * @param {number} entry An index into `ENTRY_POINTS`.
 * @param {(...args: unknown[]) => any} codec
 * @param {import("./uplink.js").Uplink} uplink
 * @param {object} variables
 * @returns {unknown}
 */
function call(entry, codec, { device, bytes, fPort, time }, variables) {
  const name = ENTRY_POINTS[entry];
  if (name === "Decoder") return codec(bytes, fPort);
  if (name === "Decode") return codec(fPort, bytes, variables);

  const result = codec({ bytes, fPort, recvTime: new EngineDate(time), variables });
  return checkResult(result, device, "decodeUplink must return {data, warnings, errors}")?.data;
}

/**
 * Logs the warnings of a result, and throws its errors.
 * @param {unknown} result
 * @param {string} device
 * @param {string} expectation
 */
function checkResult(result, device, expectation) {
  refusePromise(result);
  if (result === undefined || result === null) return undefined;
  if (!isObject(result)) throw new TypeError(`${expectation}, not ${quote(result)}`);
  for (const warning of asList(result.warnings || null)) console.warn(`${device}:`, warning);
  const errors = asList(result.errors || null);
  if (errors.length > 0) throw new PayloadError(`the codec reported: ${errors.map(inspect).join("; ")}`);
  return result;
}
