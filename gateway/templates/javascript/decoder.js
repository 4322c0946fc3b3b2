// Decodes a temperature such as {"temperature": 21.5} into a measurement. Settings: {"unit": "C"}.

/**
 * @param {{payload: Uint8Array, topic: string, wildcards: string[], clientID: string, time: Date}} msg
 * @param {{settings: {unit?: string}, state: Record<string, unknown>}} context
 */
export function onMessage(msg, context) {
  const { temperature } = JSON.parse(new TextDecoder().decode(msg.payload));
  if (typeof temperature !== "number") throw new Error("the payload has no temperature");
  return [
    {
      cumulocityType: "measurement",
      externalSource: [{ externalId: msg.wildcards[0] ?? msg.clientID, type: "c8y_Serial" }],
      payload: {
        type: "c8y_Temperature",
        time: msg.time,
        c8y_Temperature: { T: { value: temperature, unit: context.settings.unit ?? "C" } },
      },
    },
  ];
}
