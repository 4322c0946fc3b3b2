// The button that moves a device to new hardware.

import { path, request } from "../../lib/api.js";
import { deviceName, deviceSearch } from "../../lib/devices.js";
import { h, isolate } from "../../lib/dom.js";
import { DEVICES } from "../../lib/resources.js";
import { button, confirmAction, dialog, row, toast } from "../../lib/ui.js";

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
  if (!await confirmAction("Replace the device?", consequence, "Replace")) return;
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
