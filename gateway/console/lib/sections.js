// The pages, in the order of the navigation.

import {
  BRIDGES, DESTINATIONS, INPUTS, OUTPUTS, PLUGINS, ROLES, RULES, STATISTICS_ROLES, SUBSCRIPTIONS,
} from "./resources.js";

/** @import { IconName } from "./icons.js" */

/**
 * @typedef {object} Section
 * @property {string} segment The first segment of the address.
 * @property {string} title
 * @property {IconName} icon
 * @property {string} module The name of the module in `pages/`.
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

const TRACE_ROLES = ["TIDEGATE_INPUT_ADMIN", "NOTIFICATION_2_ADMIN"];

/** @type {{title?: string, isFolded?: boolean, sections: Section[]}[]} */
export const GROUPS = [
  { sections: [
    section("", "Home", "home", [], { module: "home" }),
    section("devices", "Devices", "device", ["INVENTORY_READ"]),
    section("charts", "Charts", "chart", ["MEASUREMENT_READ"]),
    section("alarms", "Alarms", "alarm", ["ALARM_READ"], { module: "devices" }),
    section("rules", "Rules", "rule", ROLES[RULES]),
  ] },
  { title: "Connect", sections: [
    section("explorer", "MQTT explorer", "explorer", ["TIDEGATE_MQTT_ADMIN"]),
    section("inputs", "Inputs", "input", ROLES[INPUTS]),
    section("outputs", "Outputs", "output", ROLES[OUTPUTS]),
    section("subscriptions", "Subscriptions", "filter", ROLES[SUBSCRIPTIONS]),
    section("topics", "Queues", "topic", STATISTICS_ROLES, { module: "subscriptions", standsInFor: "subscriptions" }),
    section("bridges", "Bridges", "bridge", ROLES[BRIDGES]),
  ] },
  { title: "Process", sections: [
    section("workbench", "Workbench", "code", [...TRACE_ROLES, "TIDEGATE_PLUGIN_ADMIN"]),
    section("plugins", "Plugins", "plugin", ROLES[PLUGINS]),
  ] },
  { title: "Operate", sections: [
    section("system", "System", "overview", [], { module: "overview" }),
    section("sites", "Sites", "entity", ["TIDEGATE_METRICS_READ", "TIDEGATE_OPERATOR"]),
    section("trace", "Trace a message", "trace", TRACE_ROLES),
    section("users", "Users", "user", ["USER_MANAGEMENT_ADMIN"]),
    section("audit", "Audit log", "calendar", ["TIDEGATE_AUDIT_READ"]),
    section("settings", "Settings", "settings", ROLES[DESTINATIONS]),
  ] },
  // Users of ordinary devices need none of these pages.
  { title: "Other APIs", isFolded: true, sections: [
    section("registrations", "Registrations", "device", ["DEVICE_CONTROL_READ"], { module: "devices" }),
    section("streams", "Streams", "stream", ["TIDEGATE_STREAM_ADMIN", "TIDEGATE_STREAM_DATA"]),
    section("entities", "NGSI-LD", "entity", ["INVENTORY_READ"]),
  ] },
];

/** The link to the sessions is below the user's name, and not in the navigation. */
export const SECTIONS = [...GROUPS.flatMap(({ sections }) => sections), section("sessions", "Sessions", "user", [])];
