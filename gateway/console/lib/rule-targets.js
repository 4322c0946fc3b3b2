// Asks before a change takes a device, a command or an input away from a rule that sets it.

import { ApiError } from "./api.js";
import { isolate } from "./dom.js";
import { confirmAction } from "./ui.js";

/**
 * Sends a change. If rules would lose a target, it asks the user first.
 * @param {(query: {checkRules: boolean}) => Promise<unknown>} send
 * @returns {Promise<boolean>} Whether the change was made.
 */
export async function sendWithRuleConsent(send) {
  try {
    await send({ checkRules: true });
    return true;
  } catch (error) {
    if (!(error instanceof ApiError) || error.body?.error !== "rule/TargetInUse") throw error;
    if (!(await confirmAction("Take it away from its rules?", isolate(error.message), "Switch off and continue"))) {
      return false;
    }
  }
  await send({ checkRules: false });
  return true;
}
