// Proposes an input for an MQTT topic: one that also reads all other devices of the same kind.

/** @typedef {{name: string, filter: string, plugin: string, settings: object, family?: string}} Proposal */

const TASMOTA = { family: "tasmota", device: "{1}" };
const ZIGBEE = { family: "zigbee2mqtt" };
const SHELLY = { family: "shelly" };
const ESPHOME = { family: "esphome" };
const LORAWAN = { device: "{1}", booleans: true };
const SWITCH_STATE = /^(on|off|true|false|online|offline)$/i;

/**
 * The family, the input's name, the topics, their filter, and the settings of the `json` decoder. The filter can refer
 * to the topic's groups. The first row that matches is used.
 * @type {[string, string, RegExp, string, Record<string, any>][]}
 */
const FAMILIES = [
  ["Tasmota", "tasmota", /^tele\/[^/]+\/SENSOR$/, "tele/+/SENSOR", TASMOTA],
  ["Tasmota", "tasmota-status", /^(tele|stat)\/[^/]+\/(STATE|RESULT|POWER\d*)$/, "$1/+/$2", TASMOTA],
  ["Tasmota", "tasmota", /^(tele|stat)\/[^/]+\/([A-Z]+\d*|\+)$/, "$1/+/+", TASMOTA],
  ["Zigbee2MQTT", "zigbee", /^zigbee2mqtt\/.+$/, "zigbee2mqtt/#", ZIGBEE],
  ["Shelly", "shelly", /^[^/]+\/events\/rpc$/, "+/events/rpc", SHELLY],
  ["Shelly", "shelly", /^[^/]+\/status\/(\w+:\d+)$/, "+/status/$1", SHELLY],
  ["Shelly", "shelly", /^shellies\/[^/]+\/(?!(?:.*\/)?(?:command|set|online|announce|info)$)(.+)$/,
    "shellies/+/$1", SHELLY],
  ["Shelly", "shelly", /^shellies\/.+$/, "shellies/#", SHELLY],
  ["ESPHome", "esphome", /^[^/]+\/(sensor|binary_sensor|switch|light|fan|cover|lock|number)\/[^/]+\/state$/,
    "+/$1/+/state", ESPHOME],
  ["ESPHome", "esphome", /^[^/]+\/(climate|cover|fan)\/[^/]+\/[^/]+\/state$/, "+/$1/+/+/state", ESPHOME],
  ["Victron", "victron", /^N\/[^/]+\/.+$/, "N/#", { family: "victron" }],
  ["ChirpStack", "lorawan", /^(application\/[^/]+\/device)\/[^/]+\/event\/up$/, "$1/+/event/up",
    { ...LORAWAN, root: "/object" }],
  ["TTN", "lorawan", /^(v3\/[^/]+\/devices)\/[^/]+\/up$/, "$1/+/up",
    { ...LORAWAN, root: "/uplink_message/decoded_payload" }],
];

/**
 * @param {string} topic A topic, or a filter, which is kept.
 * @param {string} payload The topic's last payload, or an empty string.
 * @returns {Proposal}
 */
export function propose(topic, payload) {
  const known = FAMILIES.find(([, , pattern]) => pattern.test(topic));
  if (known) {
    const [family, name, pattern, filter, settings] = known;
    return { family, name, filter: topic.replace(pattern, filter), plugin: "json", settings: { ...settings } };
  }
  const levels = topic.split("/");
  if (levels.length > 1 && !/[+#]/.test(topic)) levels[deviceLevel(levels, payload)] = "+";
  const filter = levels.join("/");
  const name = toName(levels.filter((level) => !/[+#]/.test(level)).join("-")) || "input";
  if (/^\s*\[\s*\{[^}]*"bn"\s*:/.test(payload)) return { name, filter, plugin: "senml", settings: {} };
  const device = /[+#]/.test(filter) ? "{1}" : "{topic}";
  const booleans = SWITCH_STATE.test(payload) || /":\s*(true\b|false\b|"(on|off)")/i.test(payload) || undefined;
  return { name, filter, plugin: "json", settings: { device, booleans } };
}

/**
 * Narrows a proposal to the topic that it was made for. The device keeps its name.
 * @param {Proposal} proposal
 * @param {string} topic
 * @returns {Proposal}
 */
export function narrow(proposal, topic) {
  const wildcard = topic.split("/")[proposal.filter.split("/").indexOf("+")];
  /** @type {Record<string, any>} */
  const settings = { ...proposal.settings };
  if (settings.device === "{1}") settings.device = wildcard;
  return { ...proposal, name: toName(topic) || proposal.name, filter: topic, settings };
}

/**
 * Guesses which level of a topic names the device.
 * @param {string[]} levels
 * @param {string} payload
 */
function deviceLevel(levels, payload) {
  const last = levels.length - 1;
  // The topic of a single value ends in the name of that value, and so does a topic that ends in a generic word.
  const isValue = SWITCH_STATE.test(payload) || /^\s*"?([-+]?[\d.,]+(e[-+]?\d+)?|nan)"?\s*$/i.test(payload);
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
