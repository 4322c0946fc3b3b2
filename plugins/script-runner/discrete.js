// The gateway's interfaces `values` and `quality`, which take on/off, text and unavailable values.

import { hostValues, quality } from "./runner.js";

/** One more than the gateway takes from a message, so that it notices the excess. */
const MAX_VALUES = 1001;
/** More than the gateway keeps of a text. */
const MAX_TEXT_LENGTH = 256;

/** @typedef {[name: string, value: boolean | string | null]} DiscreteValue `null` is unavailable. */

/**
 * @param {string} externalId
 * @param {string | undefined} idType
 * @param {number | undefined} time
 * @param {DiscreteValue[]} values
 */
export function reportDiscrete(externalId, idType, time, values) {
  const good = [];
  const unavailable = [];
  // A lone surrogate has no UTF-8 form, and would trap the instance.
  for (const [name, value] of values.slice(0, MAX_VALUES)) {
    if (value === null) unavailable.push(name.toWellFormed());
    else good.push({ name: name.toWellFormed(), value: toVariant(value) });
  }
  const id = externalId.toWellFormed();
  const type = idType?.toWellFormed();
  if (good.length > 0) hostValues.report(id, type, time, good);
  if (unavailable.length > 0) quality.reportUnavailable(id, type, time, unavailable);
}

/** @param {boolean | string} value */
function toVariant(value) {
  if (typeof value === "boolean") return { tag: "on-off", val: value };
  return { tag: "text", val: value.slice(0, MAX_TEXT_LENGTH).toWellFormed() };
}
