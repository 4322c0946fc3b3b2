// The button that moves a device to new hardware.

import { get, path, request } from "../../lib/api.js";
import { deviceName, deviceSearch } from "../../lib/devices.js";
import { h, isolate } from "../../lib/dom.js";
import { DEVICES } from "../../lib/resources.js";
import { button, confirmAction, dialog, notice, row, toast } from "../../lib/ui.js";

/**
 * The names of a device's values, except its availability, which the gateway carries over.
 * @param {any} device A managed object.
 * @param {AbortSignal} signal
 */
async function valueNames(device, signal) {
  const { values } = await get(DEVICES + path`/id:${device.id}`, {}, signal);
  return Object.keys(values ?? {}).filter((name) => name !== "online");
}

/**
 * @param {import("../../lib/page.js").Page} page
 * @param {any} device A managed object.
 * @param {any} successor The managed object that the new hardware has appeared as.
 */
async function replace(page, device, successor) {
  const consequence = [
    "From now on, the readings of ", isolate(deviceName(successor)), " belong to ", isolate(deviceName(device)),
    ", and its rules read and switch the new hardware. Both histories are kept. The old hardware may be switched ",
    "off, as when its rules are deleted. Check it before you remove it. Numbers are unavailable until the new ",
    "hardware reports again, which can put a rule into its safe state.",
  ];
  const retirement = h("p", null, "The device ", isolate(deviceName(successor)), " is retired and hidden on Home, " +
    "and its settings are deleted. It keeps its earlier readings, and gets what the old hardware still sends. You " +
    "can delete it once the old hardware is disconnected.");
  const [oldNames, newNames] = await Promise.all([device, successor].map((one) => valueNames(one, page.signal)));
  const missing = oldNames.filter((name) => !newNames.includes(name));
  const warning = missing.length > 0 && notice("warning",
    `The new hardware has never reported ${missing.join(", ")}. `,
    "These values stay unavailable unless it reports them under the same names.");
  if (!await confirmAction("Replace the device?", consequence, "Replace", retirement, warning)) return;
  await request("POST", DEVICES + path`/id:${device.id}/replacement`, { json: { with: `id:${successor.id}` } });
  toast("The device now uses the new hardware.");
  if (!page.signal.aborted) await page.reload();
}

/**
 * @param {import("../../lib/page.js").Page} page
 * @param {any} device A managed object.
 */
export function replaceButton(page, device) {
  return button("Replace", () => dialog("Choose the new device", (close) => [
    h("p", null, "Install the new sensor or plug first, and wait until it appears as a device. This device then gets " +
      "that hardware, and keeps its history, settings and rules."),
    deviceSearch(page.signal, (successor) => {
      close();
      return replace(page, device, successor);
    }),
    row(button("Cancel", close)),
  ]));
}
