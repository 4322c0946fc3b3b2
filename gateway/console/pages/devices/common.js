// What the device pages share.

import { path } from "../../lib/api.js";
import { h } from "../../lib/dom.js";
import { count } from "../../lib/format.js";
import { every } from "../../lib/live.js";
import { hasRole } from "../../lib/session.js";
import { badge, button, codeBlock, dialog, tabs } from "../../lib/ui.js";

/** @import { Tone } from "../../lib/ui.js" */

export const REFRESH_MS = 5000;

/** @type {Record<string, Tone>} The most severe is first. */
export const SEVERITIES = { CRITICAL: "bad", MAJOR: "bad", MINOR: "warning", WARNING: "info" };

/**
 * `PENDING_ACCEPTANCE` gives `Pending acceptance`.
 * @param {string} constant
 */
export function sentenceCase(constant) {
  return constant.charAt(0) + constant.slice(1).toLowerCase().replaceAll("_", " ");
}

/** @param {any} device A managed object, or a reference to one. */
export function deviceName(device) {
  return device.name?.trim() || `Device ${device.id}`;
}

/** @param {any} device */
export function deviceLink(device) {
  const name = deviceName(device);
  return hasRole("INVENTORY_READ") ? h("a", { href: path`#/devices/${device.id}` }, name) : name;
}

/**
 * `false` for a device whose availability is not monitored. Clients can write any JSON into the fragment.
 * @param {any} device
 */
export function availabilityBadge(device) {
  const status = device.c8y_Availability?.status;
  const tone = status === "AVAILABLE" ? "good" : status === "UNAVAILABLE" ? "bad" : "neutral";
  return typeof status === "string" && badge(sentenceCase(status), tone);
}

/** @param {any} device */
export function alarmBadges(device) {
  return Object.entries(SEVERITIES).flatMap(([severity, tone]) => {
    const open = device.c8y_ActiveAlarmsStatus?.[severity.toLowerCase()];
    if (!Number.isInteger(open) || open <= 0) return [];
    return badge(severity === "WARNING" ? count(open, "warning") : `${open} ${severity.toLowerCase()}`, tone);
  });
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
  const open = () =>
    dialog(title, (close) => [codeBlock(object), h("div", { class: "row end" }, button("Close", close))]);
  return button("JSON", open, { small: true, kind: "quiet" });
}

/**
 * Fills a paged table, and keeps it up to date.
 * @param {{refresh: () => Promise<void>}} list
 * @param {AbortSignal} signal
 */
export async function keepLoaded(list, signal) {
  await list.refresh();
  every(REFRESH_MS, signal, list.refresh);
}
