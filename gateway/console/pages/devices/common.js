// What the device pages share.

import { SEVERITIES } from "../../lib/devices.js";
import { count } from "../../lib/format.js";
import { indentJson } from "../../lib/json.js";
import { hasRole } from "../../lib/session.js";
import { badge, button, copyable, infoDialog, tabs } from "../../lib/ui.js";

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

/** @param {any} device */
function alarmBadges(device) {
  return Object.entries(SEVERITIES).flatMap(([severity, tone]) => {
    const open = device.c8y_ActiveAlarmsStatus?.[severity.toLowerCase()];
    if (!Number.isInteger(open) || open <= 0) return [];
    return badge(severity === "WARNING" ? count(open, "warning") : `${open} ${severity.toLowerCase()}`, tone);
  });
}

/** @param {any} device */
export function modelOf({ manufacturer = "", model = "" }) {
  return model.startsWith(manufacturer) ? model : `${manufacturer} ${model}`;
}

/** @param {string} currentHref */
export function sectionTabs(currentHref) {
  return hasRole("DEVICE_CONTROL_READ") &&
    tabs([["Devices", "#/devices"], ["Registrations", "#/devices/registrations"]], currentHref);
}

/**
 * Opens an alarm, event or operation with all its fragments.
 * @param {string} title
 * @param {unknown} object
 */
export function jsonButton(title, object) {
  return button("View", () => infoDialog(title, copyable(indentJson(JSON.stringify(object)))), { small: true });
}
