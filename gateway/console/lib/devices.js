// Names devices, and finds them by name or ID.

import { get, getIfExists, path } from "./api.js";
import { fill, h, isolate } from "./dom.js";
import { searchBox } from "./form.js";
import { link } from "./links.js";
import { DEVICES } from "./resources.js";
import { hasRole } from "./session.js";
import { button } from "./ui.js";
import { breakable } from "./values.js";

const MAX_RESULTS = 6;
/** How long the names in lists of messages are reused. The lists refresh every few seconds. */
const NAME_CACHE_MS = 60_000;

/** @type {Map<string, Promise<any>>} Devices by their numbers. */
const recentDevices = new Map();

/**
 * @param {string} number
 * @returns {Promise<any>} `null` if there is no such device, or the user may not read it.
 */
function findRecentDevice(number) {
  if (!hasRole("INVENTORY_READ")) return Promise.resolve(null);
  const cached = recentDevices.get(number);
  if (cached) return cached;
  const device = getIfExists(DEVICES + path`/id:${number}`).catch(() => null);
  recentDevices.set(number, device);
  setTimeout(() => recentDevices.delete(number), NAME_CACHE_MS);
  return device;
}

/**
 * Names the device and the kind of a message. The name replaces the number once it is loaded.
 * @param {string} description Such as `/edge/measurements/1001`.
 */
export function messageSubject(description) {
  const [, , kind, source] = description.split("/");
  if (!/^\d+$/.test(source)) return h("span", null, [kind, source].join(" "));
  const name = h("span", null, `id:${source}`);
  findRecentDevice(source).then((device) => device && fill(name, isolate(deviceName(device))));
  return h("span", null, name, " ", h("small", { class: "muted" }, kind));
}

/**
 * Fails for a device's number without `id:`, which would be an external ID that no device has.
 * @param {string} address
 */
export async function checkIsNoNumber(address) {
  if (!/^\d+$/.test(address) || !(await findRecentDevice(address))) return;
  if (await getIfExists(DEVICES + path`/${address}`)) return;
  throw new Error(`No device has the external ID ${address}. For the device with that number, write id:${address}. ` +
    "For a device that will get that external ID, also give its type, such as c8y_Serial.");
}

/**
 * @param {AbortSignal} signal
 * @param {(device: any) => unknown} pick
 */
export function deviceSearch(signal, pick) {
  const results = h("div", { class: "stack device-results", "aria-live": "polite" });
  let latestText = "";
  const box = searchBox("Find a device by name or ID", async (text) => {
    latestText = text;
    if (text === "") return fill(results);
    const query = searchCondition(text);
    /** @type {{managedObjects: any[]}} */
    const { managedObjects } = await get("/inventory/managedObjects", { query, pageSize: MAX_RESULTS }, signal);
    if (text !== latestText) return;
    fill(results, managedObjects.length === 0 && h("p", { class: "muted" }, "No device matches."),
      managedObjects.map((device) => h("div", { class: "row" },
        button("Choose", () => {
          fill(results);
          box.querySelector("input")?.focus();
          return pick(device);
        }, { small: true, label: `Choose ${device.name ?? device.id}` }),
        h("span", null, device.name), h("span", { class: "muted" }, device.id))));
  });
  // Enter would submit the form around the box.
  box.addEventListener("keydown", (event) => event.key === "Enter" && event.preventDefault());
  return h("div", null, box, results);
}

/** @param {any} device A managed object, or a reference to one. */
export function deviceName(device) {
  return device.name?.trim() || `Device ${device.id}`;
}

/** @param {any} device A device of the devices API, or a managed object. */
export function deviceLink(device) {
  // A managed object can have any field, but only it has `self`.
  const id = device.self ? device.id : device.objectId ?? device.id;
  return link(path`#/devices/${id}`, null, breakable(deviceName(device)));
}

/**
 * Matches any part of a name, or whole words of an ID, type, owner or external ID.
 * @param {string} text
 */
export function searchCondition(text) {
  const escaped = text.replaceAll("\\", "\\\\").replaceAll("'", "''");
  return `(name eq '*${escaped}*' or text eq '"${escaped.replaceAll('"', " ")}"')`;
}

/** @param {any} selector A subscription, or an output with its own queue. */
export function devicesOf({ context, source, device, deviceIdType, tidegate }) {
  if (context === "mo") return deviceLink(source);
  const address = device ?? tidegate?.onlyDevice;
  if (!address) return "All devices";
  const idType = deviceIdType ?? tidegate?.onlyDeviceIdType;
  return h("span", null, isolate(address), idType && [" (", isolate(idType), ")"]);
}

/** The kinds of device data that an output or a subscription can select. */
export const DATA_KINDS = /** @type {Record<string, string>} */ ({
  measurements: "Measurements",
  events: "Events",
  alarms: "Alarms",
  operations: "Operations",
  managedobjects: "Device changes",
});

/** The data that `includeStates` adds. */
export const STATES_LABEL = "On/off values, texts and availability";

/** @type {Record<string, string>} */
export const OUTPUT_DATA = { ...DATA_KINDS, audit: "Audit log" };

/** @type {Record<string, import("./ui.js").Tone>} The most severe is first. */
export const SEVERITIES = { CRITICAL: "bad", MAJOR: "bad", MINOR: "warning", WARNING: "info" };
