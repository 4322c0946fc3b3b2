// Changes a part of an input from its page.

import { request, requestExactly } from "../../lib/api.js";
import { sendWithRuleConsent } from "../../lib/rule-targets.js";

/**
 * Reads the input again first, because a PUT replaces all fields, and they may have changed since the page was opened.
 * @param {string} target The input's path.
 * @param {(input: any) => unknown} edit
 */
export async function changeInput(target, edit) {
  const input = await requestExactly("GET", target);
  edit(input);
  // The status can hold a payload that exceeds the size limit of a request.
  const json = { ...input, status: undefined };
  await sendWithRuleConsent((query) => request("PUT", target, { json, query }));
}

/**
 * The name of the input's driver, if it is built in.
 * @param {any} input
 * @returns {string}
 */
export function builtInDriver({ driver }) {
  return driver && !driver.version ? driver.plugin : "";
}

/**
 * @param {string} target
 * @param {string[]} drivers The built-in drivers whose settings `edit` understands.
 * @param {(settings: any, driver: string) => unknown} edit
 */
export function changeDriverSettings(target, drivers, edit) {
  return changeInput(target, (input) => {
    if (!drivers.includes(builtInDriver(input))) throw new Error("This input now has another driver. Reload the page.");
    input.driver.settings ??= {};
    edit(input.driver.settings, input.driver.plugin);
  });
}
