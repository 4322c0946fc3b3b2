// The commands of a JavaScript decoder: its exports `commandTopics`, `commands` and `encode`.

import { encodeUtf8 } from "./encoding.js";
import { isObject, quote, refusePromise, toJson } from "./results.js";
import { EngineDate, hostCommands } from "./runner.js";
import { resolveExports } from "./script.js";
import { mapCommands, toSettable } from "./settables.js";
import { readSetting } from "./settings.js";

/**
 * @typedef {object} HostCommand
 * @property {number} id
 * @property {string} externalId
 * @property {string} externalIdType
 * @property {string} name
 * @property {import("./runner.js").DeviceValue | null} value
 * @property {number} now
 * @property {number} deadline
 * @property {string | null} context
 *
 * @typedef {{topic: string, payload: Uint8Array}} Encoded
 */

/**
 * Tells the gateway where a script publishes, and what its devices can set.
 * @param {Record<string, any>} script
 * @param {unknown} settings
 */
export function declareExports(script, settings) {
  if (script.commandTopics === undefined) {
    // One of these names alone may be a helper of a script that only decodes.
    if (script.commands === undefined || script.encode === undefined) return;
    throw new Error('the script must say where it publishes; add `export const commandTopics = ["devices/+/set"]`');
  }
  if (typeof script.encode !== "function") throw new Error("add `export function encode(command, context)`");
  const exported = resolveExports(script, ["commandTopics", "commands"], settings);
  const filters = readSetting(exported, "commandTopics", "an array of strings", (texts) => texts) ?? [];
  for (const filter of filters) hostCommands.declareTopic(filter.toWellFormed());
  hostCommands.declareDefaults(readSettables(exported) ?? []);
}

/** @param {Record<string, unknown>} owner An object with the field `commands`. */
export function readSettables(owner) {
  return readSetting(owner, "commands", "an object", (commands) => mapCommands(commands, toSettable));
}

/**
 * @param {Record<string, any>} script
 * @param {HostCommand} command
 * @param {unknown} settings
 * @returns {Encoded}
 */
export function callEncode(script, { id, externalId, externalIdType, name, value, deadline, context }, settings) {
  const command = {
    id,
    externalId,
    idType: externalIdType,
    name,
    value: value?.val,
    deadline: new EngineDate(deadline),
    address: context || undefined,
  };
  const result = script.encode(command, { settings, config: settings });
  refusePromise(result);
  if (!isObject(result) || typeof result.topic !== "string") {
    throw new TypeError(`encode must return {topic, payload}, not ${quote(result)}`);
  }
  return { topic: result.topic.toWellFormed(), payload: toBytes(result.payload) };
}

/** @param {any} payload */
function toBytes(payload) {
  if (payload instanceof Uint8Array) return new Uint8Array(payload);
  return encodeUtf8(typeof payload === "string" ? payload.toWellFormed() : toJson(payload, "payload"));
}
