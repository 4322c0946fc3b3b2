// Runs a fan for ten minutes when the mean of the last three temperatures is above a limit. Settings: {"limit": 20}.

const RUN_MS = 10 * 60 * 1000;

/**
 * @typedef {object} Context
 * @property {{limit?: number}} settings
 * @property {{recent?: number[]}} state
 * @property {"values" | "schedule" | "timer"} trigger
 * @property {number} now Unix milliseconds.
 * @property {number | null} wakeAt The timer.
 */

/**
 * Returns a value for each of the rule's actions that should run.
 * @param {{t?: number}} values An unknown value is undefined.
 * @param {Context} context
 */
export function decide({ t }, context) {
  if (context.trigger === "timer") return { fan: false };
  if (typeof t !== "number") return {};
  const recent = [...(context.state.recent ?? []), t].slice(-3);
  context.state = { recent };
  const mean = recent.reduce((sum, value) => sum + value) / recent.length;
  const isRunning = context.wakeAt !== null;
  if (isRunning || mean <= (context.settings.limit ?? 20)) return {};
  context.wakeAt = context.now + RUN_MS;
  return { fan: true };
}
