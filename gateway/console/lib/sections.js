// The pages, in the order of the navigation.

/** @import { IconName } from "./icons.js" */

/**
 * @typedef {object} Section
 * @property {string} segment The first segment of the address.
 * @property {string} title
 * @property {IconName} icon
 * @property {string} module The name of the module and the style sheet in `pages/`.
 * @property {string[]} roles The user needs one of them. An empty list admits every user.
 * @property {string} [standsInFor] Another section with the same pages. The navigation shows that one if it can.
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

/** @type {{title?: string, isFolded?: boolean, sections: Section[]}[]} */
export const GROUPS = [
  { sections: [
    section("", "Overview", "overview", [], { module: "overview" }),
    section("devices", "Devices", "device", ["INVENTORY_READ"]),
    section("alarms", "Alarms", "alarm", ["ALARM_READ"], { module: "devices" }),
    section("rules", "Rules", "rule", ["TIDEGATE_RULE_ADMIN"]),
  ] },
  { title: "Connect", sections: [
    section("explorer", "MQTT explorer", "explorer", ["TIDEGATE_MQTT_ADMIN"]),
    section("inputs", "Inputs", "input", [INPUTS]),
    section("outputs", "Outputs", "output", [SUBSCRIPTIONS]),
  ] },
  { title: "Process", sections: [
    section("workbench", "Workbench", "code", [INPUTS, PLUGINS, SUBSCRIPTIONS]),
    section("plugins", "Plugins", "plugin", [PLUGINS, SUBSCRIPTIONS, INPUTS]),
  ] },
  { title: "Troubleshoot", sections: [section("trace", "Trace a message", "trace", [INPUTS, SUBSCRIPTIONS])] },
  // Users of ordinary devices need none of these pages.
  { title: "Other APIs", isFolded: true, sections: [
    section("subscriptions", "Subscriptions", "filter", [SUBSCRIPTIONS]),
    section("topics", "Queues", "topic", STATISTICS, { module: "subscriptions", standsInFor: "subscriptions" }),
    section("streams", "Streams", "stream", ["TIDEGATE_STREAM_ADMIN", "TIDEGATE_STREAM_DATA"]),
    section("entities", "NGSI-LD", "entity", ["INVENTORY_READ"]),
  ] },
];

export const SECTIONS = GROUPS.flatMap(({ sections }) => sections);
