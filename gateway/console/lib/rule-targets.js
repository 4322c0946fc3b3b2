// Asks before a change takes a device, a command or an input away from a rule that sets it.

import { ApiError } from "./api.js";
import { isolate } from "./dom.js";
import { confirmAction, toast } from "./ui.js";

/**
 * Sends a change. It asks the user if rules would lose a target, and again if a device does not confirm switching off.
 * @param {(query: {checkRules?: boolean, ignoreUnconfirmed?: boolean}) => Promise<unknown>} send
 * @returns {Promise<boolean>} Whether the change was made.
 */
export async function sendWithRuleConsent(send) {
  const inUse = await refusalOf(send({ checkRules: true }), "rule/TargetInUse");
  if (!inUse) return true;
  if (!(await confirmAction("Take it away from its rules?", isolate(inUse), "Switch off and continue"))) return false;
  toast("Switching off first.");
  const unconfirmed = await refusalOf(send({}), "rule/TargetUnconfirmed");
  if (!unconfirmed) return true;
  const advice = " Nothing was changed. Continue only if the device is gone for good, or you have switched it off by hand.";
  if (!(await confirmAction("The device does not answer", [isolate(unconfirmed), advice], "Continue anyway"))) {
    return false;
  }
  await send({ ignoreUnconfirmed: true });
  return true;
}

/**
 * @param {Promise<unknown>} response
 * @param {string} identifier
 * @returns {Promise<string | undefined>} The gateway's message, if it has refused the request with this error.
 */
async function refusalOf(response, identifier) {
  try {
    await response;
    return undefined;
  } catch (error) {
    if (error instanceof ApiError && error.body?.error === identifier) return error.message;
    throw error;
  }
}
