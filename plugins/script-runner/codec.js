// Runs a vendor's LoRaWAN codec on the uplinks of a network server.
//
// Codecs are written for servers that start a new JavaScript context for each uplink. Many assign to undeclared
// variables, or collect their result in a top-level variable. To keep one device's values out of another's, the file's
// top level runs again for each uplink, and the globals that it created are deleted afterwards.

/* global console */

import { NO_STATE } from "./context.js";
import { PayloadError, asList, isObject, quote, refusePromise } from "./results.js";
import { EngineDate, inspect, setClock } from "./runner.js";
import { compile, loadError, parseSettings, stripExports } from "./script.js";
import { SERIES_SETTINGS, SeriesMapping } from "./series.js";
import { readSetting } from "./settings.js";
import { SOURCE_KEY, parseUplink } from "./uplink.js";

/** In order of preference: the LoRaWAN standard TS013, TTN 2 and ChirpStack 3. */
const ENTRY_POINTS = ["decodeUplink", "Decoder", "Decode"];
const SETTINGS = ["variables", "extraPorts", ...SERIES_SETTINGS];

const globals = /** @type {Record<string, unknown>} */ (globalThis);

/**
 * @param {string} script
 * @param {string} hint What the script should look like.
 * @returns {import("./decoder.js").Decoder}
 */
export function loadCodec(script, hint) {
  const { body } = stripExports(script);
  const lookups = ENTRY_POINTS.map((name) => `typeof ${name} === "function" ? ${name} : module?.exports?.${name}`);
  /** @type {<T>(use: (functions: any[]) => T) => T} */
  let withCodec;
  let entry;
  setClock(0);
  try {
    withCodec = isolated(compile(body, `[${lookups.join(", ")}]`, false));
    entry = withCodec((functions) => functions.findIndex((value) => typeof value === "function"));
  } catch (error) {
    throw loadError(error, script);
  }
  if (entry < 0) throw `the script has no function to call; ${hint}`;

  /** @type {SeriesMapping} */
  let mapping;
  let variables = "{}";
  /** @type {number[] | undefined} */
  let extraPorts;
  return {
    configure(text) {
      parseSettings(text, (given) => {
        const settings = given ?? {};
        if (!isObject(settings)) throw new Error("the settings must be a JSON object");
        const unknown = Object.keys(settings).find((name) => !SETTINGS.includes(name));
        if (unknown !== undefined) {
          throw new Error(`${unknown}: unknown setting; the settings are ${SETTINGS.join(", ")}`);
        }
        variables = readSetting(settings, "variables", "an object", JSON.stringify) ?? "{}";
        extraPorts = readSetting(settings, "extraPorts", "an array of whole numbers", (ports) => ports);
        mapping = new SeriesMapping(settings);
      });
      mapping.declareExpectations();
      return mapping.device?.hasUser ? `{user} ${SOURCE_KEY}` : SOURCE_KEY;
    },

    decode({ payload, topic, wildcards, clientID: clientId }, arrival) {
      const uplink = parseUplink(payload, arrival, extraPorts);
      if (uplink === undefined) return [[], NO_STATE, null];
      // The network server may pass on the time of a radio gateway whose clock is not set.
      uplink.time = mapping.times.choose(uplink.time, new EngineDate(uplink.time), arrival);
      setClock(uplink.time);
      // Each call gets its own copy of the variables, because codecs may change them.
      const data = withCodec((functions) => call(entry, functions[entry], uplink, JSON.parse(variables)));
      return [mapping.toObjects(data, uplink, { topic, wildcards, clientId }), NO_STATE, null];
    },
  };
}

/**
 * Returns a function that runs the codec's top level, passes its functions to `use`, and restores the globals.
 * @param {() => any[]} runTopLevel
 * @returns {<T>(use: (functions: any[]) => T) => T}
 */
function isolated(runTopLevel) {
  const original = new Map(Object.entries(globals));
  return (use) => {
    // Codecs that are also used with Node.js assign to these.
    globals.module = { exports: (globals.exports = {}) };
    try {
      return use(runTopLevel());
    } finally {
      for (const name of Object.keys(globals)) if (!original.has(name)) delete globals[name];
      original.forEach((value, name) => (globals[name] = value));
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
  refusePromise(result);
  if (result === undefined || result === null) return undefined;
  if (!isObject(result)) throw new TypeError(`decodeUplink must return {data, warnings, errors}, not ${quote(result)}`);
  for (const warning of asList(result.warnings || null)) console.warn(`${device}:`, warning);
  const errors = asList(result.errors || null);
  if (errors.length > 0) throw new PayloadError(`the codec reported: ${errors.map(inspect).join("; ")}`);
  return result.data;
}
