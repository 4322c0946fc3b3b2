// The pages, in the order of the navigation.

/** @import { IconName } from "./icons.js" */

/**
 * @typedef {object} Section
 * @property {string} segment The first segment of the address.
 * @property {string} title
 * @property {IconName} icon
 * @property {string} module The name of the module and the style sheet in `pages/`.
 * @property {string[]} roles The user needs one of them. An empty list admits every user.
 * @property {string} [group] Starts a group in the navigation.
 */

/**
 * @param {string} segment
 * @param {string} title
 * @param {IconName} icon
 * @param {string[]} roles
 * @param {Partial<Section>} [rest]
 * @returns {Section}
 */
function section(segment, title, icon, roles, rest) {
  return { segment, title, icon, roles, module: segment, ...rest };
}

const [INPUTS, PLUGINS, SUBSCRIPTIONS] = ["TIDEGATE_INPUT_ADMIN", "TIDEGATE_PLUGIN_ADMIN", "NOTIFICATION_2_ADMIN"];
const STATISTICS = ["TENANT_STATISTICS_READ", "TIDEGATE_METRICS_READ", "TIDEGATE_OPERATOR"];

export const SECTIONS = [
  section("", "Overview", "overview", [], { module: "overview" }),
  section("explorer", "MQTT explorer", "explorer", ["TIDEGATE_MQTT_ADMIN"], { group: "Receive" }),
  section("inputs", "Inputs", "input", [INPUTS]),
  section("devices", "Devices", "device", ["INVENTORY_READ"]),
  section("alarms", "Alarms", "alarm", ["ALARM_READ"], { module: "devices" }),
  section("workbench", "Workbench", "code", [INPUTS, PLUGINS, SUBSCRIPTIONS], { group: "Process" }),
  section("plugins", "Plugins", "plugin", [PLUGINS, SUBSCRIPTIONS, INPUTS]),
  section("subscriptions", "Subscriptions", "filter", [SUBSCRIPTIONS]),
  section("topics", "Topics", "topic", STATISTICS, { group: "Deliver" }),
  section("outputs", "Outputs", "output", [SUBSCRIPTIONS]),
  section("streams", "Streams", "stream", ["TIDEGATE_STREAM_ADMIN", "TIDEGATE_STREAM_DATA"]),
  section("entities", "NGSI-LD", "entity", ["INVENTORY_READ"]),
  section("trace", "Trace a message", "trace", [INPUTS, SUBSCRIPTIONS], { group: "Troubleshoot" }),
];
