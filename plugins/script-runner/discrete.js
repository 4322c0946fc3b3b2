// The gateway's interface `values`, which takes on/off and text values.

import { hostValues } from "./runner.js";

/** One more than the gateway takes from a message, so that it notices the excess. */
const MAX_VALUES = 1001;
/** More than the gateway keeps of a text. */
const MAX_TEXT_LENGTH = 256;

/** @typedef {[name: string, value: boolean | string]} DiscreteValue */

/**
 * @param {string} externalId
 * @param {string | undefined} idType
 * @param {number | undefined} time
 * @param {DiscreteValue[]} values
 */
export function reportDiscrete(externalId, idType, time, values) {
  // A lone surrogate has no UTF-8 form, and would trap the instance.
  const converted = values.slice(0, MAX_VALUES).map(([name, value]) => ({
    name: name.toWellFormed(),
    value: typeof value === "boolean"
      ? { tag: "on-off", val: value }
      : { tag: "text", val: value.slice(0, MAX_TEXT_LENGTH).toWellFormed() },
  }));
  hostValues.report(externalId.toWellFormed(), idType?.toWellFormed(), time, converted);
}
