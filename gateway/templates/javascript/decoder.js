// Decodes a temperature such as {"temperature": 21.5}. Settings: {"unit": "C"}.
// With the setting {"sendCommands": true}, it also encodes commands that set the device's reporting interval.

/**
 * @param {{payload: Uint8Array, topic: string, wildcards: string[], clientID: string, time: Date}} msg
 * @param {{settings: {unit?: string}, state: Record<string, unknown>}} context
 */
export function onMessage(msg, context) {
  const { temperature } = JSON.parse(new TextDecoder().decode(msg.payload));
  if (typeof temperature !== "number") throw new Error("the payload has no temperature");
  return {
    device: msg.wildcards[0] ?? msg.clientID,
    values: { temperature },
    units: { temperature: context.settings.unit ?? "C" },
  };
}

// Delete the rest if your devices take no commands.

/** @param {{sendCommands?: boolean}} settings */
export function commands(settings) {
  // Without `confirmation`, a command succeeds only when the device reports the value.
  const interval = { type: "number", min: 10, max: 3600, unit: "s", confirmation: "sending" };
  return settings.sendCommands ? { interval } : {};
}

/**
 * The gateway refuses commands to any other topic. Only an input that reads MQTT can have such topics.
 * @param {{sendCommands?: boolean}} settings
 */
export function commandTopics(settings) {
  return settings.sendCommands ? ["sensors/+/set"] : [];
}

/** @param {{externalId: string, name: string, value: number}} command */
export function encode({ externalId, name, value }) {
  return { topic: `sensors/${externalId}/set`, payload: JSON.stringify({ [name]: value }) };
}
