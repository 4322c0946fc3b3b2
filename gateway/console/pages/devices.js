// Devices, their registrations, and alarms.

import { renderAlarms } from "./devices/alarms.js";
import { renderDevice } from "./devices/device.js";
import { renderDeviceList } from "./devices/list.js";
import { renderRegistrations } from "./devices/registrations.js";

/** @param {import("../lib/page.js").Page} page */
export async function render(page) {
  const [section, id] = page.segments;
  if (section === "alarms") return renderAlarms(page);
  if (section === "registrations" || id === "registrations") return renderRegistrations(page);
  return id ? renderDevice(page, id) : renderDeviceList(page);
}
