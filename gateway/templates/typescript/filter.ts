// Passes the messages whose temperature is above a limit. Settings: {"limit": 20}.

import type { Message } from "tidegate";

interface Settings {
  limit: number;
}

/** The gateway refuses a subscription whose settings make this function throw. */
export function configure(settings: Partial<Settings>): void {
  if (typeof settings.limit !== "number") throw new Error("limit: a number is expected");
}

// Add a third parameter, such as `state: { last?: number }`, to keep data for each device.
export default function filter(message: Message, settings: Settings): boolean {
  const { temperature } = message.values;
  return typeof temperature === "number" && temperature > settings.limit;
}
