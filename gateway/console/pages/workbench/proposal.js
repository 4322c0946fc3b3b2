// Proposes an input for an MQTT topic: one that also reads all other devices of the same kind.

/** @typedef {{name: string, filter: string, plugin: string, settings: object, family?: string}} Proposal */

const TASMOTA_UNITS = {
  Power: "W", Voltage: "V", Current: "A", Total: "kWh", Today: "kWh", Yesterday: "kWh", Humidity: "%",
};
// `voltage` has no unit, because it is in mV for batteries and in V for plugs.
const ZIGBEE = {
  booleans: true,
  units: { temperature: "°C", humidity: "%", pressure: "hPa", battery: "%", power: "W", current: "A", energy: "kWh" },
};
// Events have one more level than status messages, so nested values have two names.
const SHELLY = {
  booleans: true,
  exclude: ["id", "minute_ts", "aenergy_minute_ts", "ret_aenergy_minute_ts"],
  units: {
    apower: "W", voltage: "V", current: "A", freq: "Hz", rh: "%", "aenergy.total": "Wh", aenergy_total: "Wh",
    tC: "°C", temperature_tC: "°C", tF: "°F", temperature_tF: "°F",
  },
};
const SWITCH_STATE = /^(on|off|true|false|online|offline)$/i;

/**
 * The family, the input's name, the topics, their filter, and the settings of the `json` decoder. The filter and
 * `device` can refer to the topic's groups.
 * @type {[string, string, RegExp, string, Record<string, any>][]}
 */
const FAMILIES = [
  ["Tasmota", "tasmota", /^tele\/[^/]+\/SENSOR$/, "tele/+/SENSOR", { units: TASMOTA_UNITS }],
  ["Tasmota", "tasmota-status", /^(tele|stat)\/[^/]+\/([A-Z]+\d*)$/, "$1/+/$2", { booleans: true }],
  ["Zigbee2MQTT", "zigbee", /^zigbee2mqtt\/[^/]+$/, "zigbee2mqtt/+", ZIGBEE],
  // `zigbee2mqtt/+/+` would also select the bridge's topics and the commands to devices.
  ["Zigbee2MQTT", "zigbee", /^zigbee2mqtt\/(?!bridge\/)([^+#{}]+)\/(?!(?:[gs]et|availability|#)$)[^/]+$/,
    "zigbee2mqtt/$1/+", { device: "$1/{1}", ...ZIGBEE }],
  ["Shelly", "shelly", /^[^/]+\/events\/rpc$/, "+/events/rpc", { root: "/params", time: "/params/ts", ...SHELLY }],
  ["Shelly", "shelly", /^[^/]+\/status\/(\w+:\d+)$/, "+/status/$1", SHELLY],
  ["Shelly", "shelly", /^shellies\/[^/]+\/(.+)$/, "shellies/+/$1", { booleans: true }],
  ["ESPHome", "esphome", /^[^/]+\/sensor\/[^/]+\/state$/, "+/sensor/+/state", {}],
  ["ESPHome", "esphome", /^[^/]+\/(binary_sensor|switch)\/[^/]+\/state$/, "+/$1/+/state", { booleans: true }],
  ["ChirpStack", "lorawan", /^(application\/[^/]+\/device)\/[^/]+\/event\/up$/, "$1/+/event/up", { root: "/object" }],
  ["TTN", "lorawan", /^(v3\/[^/]+\/devices)\/[^/]+\/up$/, "$1/+/up", { root: "/uplink_message/decoded_payload" }],
];

/**
 * @param {string} topic A topic, or a filter, which is kept.
 * @param {string} payload The topic's last payload, or an empty string.
 * @returns {Proposal}
 */
export function propose(topic, payload) {
  const known = FAMILIES.find(([, , pattern]) => pattern.test(topic));
  if (known) {
    const [family, name, pattern, filter, { device = "{1}", ...rest }] = known;
    const settings = { device: topic.replace(pattern, device), ...rest };
    return { family, name, filter: topic.replace(pattern, filter), plugin: "json", settings };
  }
  const levels = topic.split("/");
  if (levels.length > 1 && !/[+#]/.test(topic)) levels[deviceLevel(levels, payload)] = "+";
  const filter = levels.join("/");
  const name = toName(levels.filter((level) => !/[+#]/.test(level)).join("-")) || "input";
  if (/^\s*\[\s*\{[^}]*"bn"\s*:/.test(payload)) return { name, filter, plugin: "senml", settings: {} };
  const device = /[+#]/.test(filter) ? "{1}" : "{topic}";
  const booleans = SWITCH_STATE.test(payload) || /":\s*(true|false)\b/.test(payload) || undefined;
  return { name, filter, plugin: "json", settings: { device, booleans } };
}

/**
 * Guesses which level of a topic names the device.
 * @param {string[]} levels
 * @param {string} payload
 */
function deviceLevel(levels, payload) {
  const last = levels.length - 1;
  // The topic of a single value ends in the name of that value, and so does a topic that ends in a generic word.
  const isValue = SWITCH_STATE.test(payload) || /^\s*"?([-+]?[\d.]+(e[-+]?\d+)?|nan)"?\s*$/i.test(payload);
  const endsInValue = isValue || /^(data|state|status|telemetry|up|json)$/i.test(levels[last]);
  const candidates = levels.slice(0, endsInValue ? last : undefined);
  const numbered = candidates.map((level) => /\d/.test(level) && !/^v\d+$/.test(level)).lastIndexOf(true);
  return numbered >= 0 ? numbered : candidates.length - 1;
}

/**
 * Turns any text into a name that is valid for both inputs and plugins, or into an empty string.
 * @param {string} text
 */
export function toName(text) {
  return text.toLowerCase().replace(/[^a-z\d]+/g, "-").replace(/^[^a-z]+/, "").slice(0, 48).replace(/-$/, "");
}

/**
 * Appends a number to `name` if it is taken.
 * @param {string} name
 * @param {{name: string}[]} existing
 */
export function unusedName(name, existing) {
  let candidate = name;
  for (let number = 2; existing.some((other) => other.name === candidate); number++) candidate = `${name}-${number}`;
  return candidate;
}
