// Shows the state of a command, and asks for its value.

import { request } from "./api.js";
import { input, select } from "./form.js";
import { capitalize } from "./format.js";
import { badge, toast } from "./ui.js";

/**
 * @typedef {{kind: string, min?: number, max?: number, step?: number, unit?: string, deviceUnit?: string,
 *   choices?: string[]}} Settable
 */

/** @type {Record<string, import("./ui.js").Tone>} */
const TONES = { pending: "warning", confirmed: "good", sent: "good", failed: "bad", unknown: "bad" };

/** @param {string} state */
export function commandBadge(state) {
  return badge(capitalize(state), TONES[state]);
}

/**
 * Sets a value, and returns the command.
 * @param {string} url
 * @param {unknown} value
 * @param {string} [unit] The one beside the number, which the settings may have changed since the page was loaded.
 */
export async function setValue(url, value, unit) {
  const command = await request("PUT", url, { json: { value, unit } });
  if (command.recorded === false) {
    toast("The command is sent, but not recorded, because the store is failing or full.", "warning");
  }
  return command;
}

/**
 * The control for a number, a choice or a text.
 * @param {Settable} settable
 * @param {string} value
 * @param {import("./dom.js").Attributes} attributes
 */
export function valueControl({ kind, min, max, step, choices }, value, attributes) {
  if (choices) return select("", [...new Set([...choices, value])], value, { required: true, ...attributes });
  // Without a minimum, browsers count steps from the initial value.
  const range = { type: "number", required: true, min, max, step: (min !== undefined && step) || "any" };
  return input("", value, { ...(kind === "number" && range), ...attributes });
}
