// Corrects the temperature by an offset. Settings: {"offset": -0.5}.

import type { Message, TransformResult } from "tidegate";

interface Settings {
  offset: number;
}

/** The gateway refuses a subscription whose settings make this function throw. */
export function configure(settings: Partial<Settings>): void {
  if (typeof settings.offset !== "number") throw new Error("offset: a number is expected");
}

// Add a third parameter, such as `state: { last?: number }`, to keep data for each device.
export default function transform(message: Message, settings: Settings): TransformResult {
  // The body keeps the form of a measurement, so that every output format still finds its values.
  const series = message.body.temperature?.temperature;
  if (typeof series?.value === "number") series.value += settings.offset;
  return message;
}
