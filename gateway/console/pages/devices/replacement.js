// The button that lets new hardware continue a device.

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
    ", and its rules read and switch the new hardware. Both histories are kept. If a rule has switched the old ",
    "hardware on, it is switched off.",
  ];
  if (!await confirmAction("Replace the device?", consequence, "Replace")) return;
  await request("POST", DEVICES + path`/id:${device.id}/replacement`, { json: { with: `id:${successor.id}` } });
  toast("The device continues with the new hardware.");
  if (!page.signal.aborted) await page.reload();
}

/**
 * @param {import("../../lib/page.js").Page} page
 * @param {any} device A managed object.
 */
export function replaceButton(page, device) {
  return button("Replace", () => dialog("Choose the new device", (close) => [
    h("p", null, "Install the new sensor or plug first, and wait until it appears as a device. It then continues the " +
      "history, settings and rules of this one."),
    deviceSearch(page.signal, (successor) => {
      close();
      return replace(page, device, successor);
    }),
    row(button("Cancel", close)),
  ]));
}
