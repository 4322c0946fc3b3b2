// Decodes a temperature such as {"temperature": 21.5}. Settings: {"unit": "C"}.

import type { DecoderContext, DecoderResult, RawMessage } from "tidegate";

interface Settings {
  unit?: string;
}

export function onMessage(message: RawMessage, context: DecoderContext<Settings>): DecoderResult {
  const { temperature } = JSON.parse(new TextDecoder().decode(message.payload));
  if (typeof temperature !== "number") throw new Error("the payload has no temperature");
  return {
    device: message.wildcards[0] ?? message.clientID,
    values: { temperature },
    units: { temperature: context.settings.unit ?? "C" },
  };
}
