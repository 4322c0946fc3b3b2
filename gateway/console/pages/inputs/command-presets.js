// The commands of common devices, for the setting `commands` of the decoder `json`.

/**
 * @typedef {object} Preset
 * @property {string} family
 * @property {string} title
 * @property {string} name The name under which the device reports the value.
 * @property {Record<string, any>} command
 */

const ON_OFF = { on: "ON", off: "OFF" };
const ZIGBEE_TOPIC = "zigbee2mqtt/{device}/set";

/** @type {Preset[]} */
const PRESETS = [
  { family: "tasmota", title: "Tasmota relay", name: "POWER", command: { topic: "cmnd/{device}/POWER", ...ON_OFF } },
  { family: "tasmota", title: "Tasmota dimmer", name: "Dimmer",
    command: { topic: "cmnd/{device}/Dimmer", min: 1, max: 100, step: 1, unit: "%" } },
  { family: "tasmota", title: "Tasmota restart", name: "Restart",
    command: { topic: "cmnd/{device}/Restart", payload: "1" } },
  { family: "shelly", title: "Shelly relay, Gen2 and later", name: "switch:0.output", command: {
    topic: "{device}/rpc",
    on: "true",
    off: "false",
    payload: '{"id":{id},"src":"{device}/events","method":"Switch.Set","params":{"id":0,"on":{value}}}',
  } },
  { family: "shelly", title: "Shelly relay, Gen1", name: "relay.0",
    command: { topic: "shellies/{device}/relay/0/command", on: "on", off: "off" } },
  { family: "zigbee2mqtt", title: "Zigbee2MQTT switch", name: "state",
    command: { topic: ZIGBEE_TOPIC, payload: '{"state":"{value}"}', ...ON_OFF } },
  { family: "zigbee2mqtt", title: "Zigbee2MQTT brightness", name: "brightness",
    command: { topic: ZIGBEE_TOPIC, payload: '{"brightness":{value}}', min: 1, max: 254, step: 1 } },
  { family: "esphome", title: "ESPHome switch", name: "relay",
    command: { topic: "{device}/switch/relay/command", ...ON_OFF } },
];

/** @param {any} input */
export function presetsFor({ topic, decoder }) {
  const family = decoder.settings?.family;
  const presets = structuredClone(PRESETS.filter((preset) => !family || preset.family === family));
  // A Shelly replies on `SRC/rpc`, which must be a topic of this input.
  if (topic.includes("/status/")) {
    for (const { command } of presets) command.payload &&= command.payload.replace("/events", "/status");
  }
  return presets;
}

/** Tasmota reports its relays on other topics than its sensors. By the suffix of the input that would read them. */
export const TASMOTA_STATE_FILTERS = { results: "stat/+/RESULT", states: "tele/+/STATE" };
