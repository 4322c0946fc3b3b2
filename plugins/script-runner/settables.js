// Converts the `commands` of scripts and codecs for the gateway, which checks their ranges and sizes.

import { isObject } from "./results.js";
import { readFlag, readSetting, refuseUnknown } from "./settings.js";

/** The fields that each type has besides `COMMON_FIELDS`. */
const TYPES = new Map(Object.entries({
  onOff: [], number: ["min", "max", "step", "unit"], choice: ["choices"], text: [], button: [],
}));
const COMMON_FIELDS = ["type", "requires", "confirmation", "atMostOnce", "timeoutSeconds"];
const CONFIRMATIONS = ["report", "acknowledgement", "sending"];

/** @typedef {ReturnType<typeof toSettable>} Settable */

/** @param {string} text */
const wellFormed = (text) => text.toWellFormed();

/**
 * Converts each entry of `commands`, and names it in any error.
 * @template T
 * @param {unknown} commands
 * @param {(name: string, fields: Record<string, any>) => T} convert
 * @returns {T[]}
 */
export function mapCommands(commands, convert) {
  if (!isObject(commands)) throw new Error('expected an object such as {relay: {type: "onOff"}}');
  return Object.keys(commands).flatMap(
    (name) => readSetting(commands, name, "an object", (fields) => [convert(name, fields)]) ?? []);
}

/**
 * @param {string} name
 * @param {Record<string, any>} fields
 * @param {string[]} [otherFields] Those that the caller reads.
 */
export function toSettable(name, fields, otherFields = []) {
  const typeFields = TYPES.get(fields.type);
  if (typeFields === undefined) throw new Error(`type: must be one of ${[...TYPES.keys()].join(", ")}`);
  refuseUnknown(fields, [...COMMON_FIELDS, ...typeFields, ...otherFields]);
  const confirmation = fields.confirmation ?? (fields.type === "button" ? "sending" : "report");
  if (!CONFIRMATIONS.includes(confirmation)) {
    throw new Error(`confirmation: must be one of ${CONFIRMATIONS.join(", ")}`);
  }
  return {
    name: wellFormed(name),
    kind: toKind(fields),
    atMostOnce: readFlag(fields, "atMostOnce"),
    confirmation,
    timeoutSeconds: readSetting(fields, "timeoutSeconds", "a positive whole number", Number),
    requires: readSetting(fields, "requires", "a string", wellFormed),
  };
}

/** @param {Record<string, any>} fields */
function toKind(fields) {
  if (fields.type === "number") {
    const [min, max, step] = ["min", "max", "step"].map((name) => readSetting(fields, name, "a number", Number));
    return { tag: "number", val: { min, max, step, unit: readSetting(fields, "unit", "a string", wellFormed) } };
  }
  if (fields.type === "choice") {
    const choices = readSetting(fields, "choices", "an array of strings", (texts) => Array.from(texts, wellFormed));
    return { tag: "choice", val: choices ?? [] };
  }
  return { tag: fields.type === "onOff" ? "on-off" : fields.type };
}
