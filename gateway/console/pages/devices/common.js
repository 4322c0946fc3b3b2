// What the device pages share.

import { SEVERITIES } from "../../lib/devices.js";
import { h, isolate } from "../../lib/dom.js";
import { count } from "../../lib/format.js";
import { indentJson } from "../../lib/json.js";
import { badge, button, copyable, infoDialog } from "../../lib/ui.js";
import { compareNames } from "../../lib/values.js";

/**
 * @param {any} object A managed object. Clients can write any JSON into its fragments.
 * @param {boolean | null | undefined} online
 */
export function statusBadges(object, online) {
  const isInMaintenance = object.c8y_Availability?.status === "MAINTENANCE";
  return [
    isInMaintenance && badge("Maintenance"),
    typeof online === "boolean" && (online ? badge("Online", "good") : badge("Offline", "bad")),
    ...alarmBadges(object),
  ].filter(Boolean);
}

/**
 * The number of open alarms of each severity that has any, the worst first.
 * @param {any} object A managed object.
 */
export function openAlarmsOf(object) {
  return Object.entries(SEVERITIES).flatMap(([severity, tone]) => {
    /** @type {number} */
    const open = object.c8y_ActiveAlarmsStatus?.[severity.toLowerCase()];
    return Number.isInteger(open) && open > 0 ? [{ severity, tone, open }] : [];
  });
}

/** @param {any} device */
function alarmBadges(device) {
  return openAlarmsOf(device).map(({ severity, tone, open }) =>
    badge(severity === "WARNING" ? count(open, "warning") : `${open} ${severity.toLowerCase()}`, tone));
}

/** @param {any} device */
export function modelOf({ manufacturer = "", model = "" }) {
  return model.startsWith(manufacturer) ? model : `${manufacturer} ${model}`;
}

/**
 * The heading before the first device of each area. A list without areas has none.
 * @param {any} device
 * @param {number} index
 * @param {any[]} devices Sorted by area.
 */
export function areaHeading({ area }, index, devices) {
  const isFirst = compareNames(area ?? "", devices[index - 1]?.area ?? "") !== 0;
  return isFirst && (area ?? "Other devices");
}

/**
 * What the device has announced that the gateway cannot use, with the reasons on request.
 * @param {{unusable?: {name: string, reason: string}[]}} device
 */
export function unusableList({ unusable = [] }) {
  return unusable.length > 0 && h("details", { class: "devices-unusable", "data-key": "unusable" },
    h("summary", null, `${count(unusable.length, "function")} cannot be used`),
    unusable.map(({ name, reason }) => h("p", null, h("strong", null, name), ": ", isolate(reason))));
}

/**
 * Opens an alarm, event or operation with all its fragments.
 * @param {string} title
 * @param {unknown} object
 */
export function jsonButton(title, object) {
  return button("View", () => infoDialog(title, copyable(indentJson(JSON.stringify(object)))), { small: true });
}
