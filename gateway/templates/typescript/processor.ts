// Passes the temperatures above a limit at once, and reports the mean of all temperatures of a source every minute.
// Settings: {"limit": 20}.

import type { Message, ProcessorContext, ProcessorResult } from "tidegate";

type Context = ProcessorContext<{ limit?: number }, { sum: number; count: number }>;

export const intervalSeconds = 60;

export function onMessage(message: Message, context: Context): ProcessorResult[] {
  const { temperature } = message.values;
  if (typeof temperature !== "number") return [];
  const { sum = 0, count = 0 } = context.state;
  context.state = { sum: sum + temperature, count: count + 1 };
  return temperature > (context.settings.limit ?? 20) ? [message] : [];
}

/** Called for each source whose state is not empty. */
export function onInterval(time: Date, context: Context): ProcessorResult[] {
  const { sum = 0, count = 1 } = context.state;
  context.state = {};
  return [{ type: "meanTemperature", time, temperature: { mean: { value: sum / count } } }];
}
