// Passes the temperatures above a limit at once, and reports the mean of all temperatures of a source every minute.
// Settings: {"limit": 20}.

/** @typedef {{settings: {limit?: number}, state: {sum?: number, count?: number}}} Context */

export const intervalSeconds = 60;

/**
 * @param {{values: {temperature?: number}}} message
 * @param {Context} context
 */
export function onMessage(message, context) {
  const { temperature } = message.values;
  if (typeof temperature !== "number") return [];
  const { sum = 0, count = 0 } = context.state;
  context.state = { sum: sum + temperature, count: count + 1 };
  return temperature > (context.settings.limit ?? 20) ? [message] : [];
}

/**
 * Called for each source whose state is not empty.
 * @param {Date} time
 * @param {Context} context
 */
export function onInterval(time, context) {
  const { sum = 0, count = 1 } = context.state;
  context.state = {};
  return [{ type: "meanTemperature", time, temperature: { mean: { value: sum / count } } }];
}
