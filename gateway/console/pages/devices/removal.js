// The button that removes a value from a device.

import { get, path } from "../../lib/api.js";
import { DEVICES } from "../../lib/resources.js";
import { button } from "../../lib/ui.js";
import { describedValue, valueName } from "../../lib/values.js";
import { removeValue } from "../charts/deletion.js";

/**
 * @param {import("../../lib/page.js").Page} page
 * @param {string} id
 */
export function removeValueButton(page, id) {
  return button("Remove a value", async () => {
    const device = await get(DEVICES + path`/id:${id}`, { anyObject: true }, page.signal);
    // Unlike the tiles, the list includes hidden values and `online`.
    /** @type {[name: string, reported: any][]} */
    const all = Object.entries(device.values ?? {});
    for (const one of device.ambiguousValues ?? []) all.push([valueName(one.fragment, one.series), one]);
    if (all.length === 0) throw new Error("The device has no values.");
    const targets = all.map(([name, reported]) => {
      const reading = describedValue(device, name, reported);
      const detail = reading.fragment ? `in ${reading.fragment}` : device.descriptions?.[name]?.label && name;
      return { device, reading, name: detail ? `${reading.label} (${detail})` : name };
    });
    removeValue(targets, () => page.signal.aborted || page.reload());
  });
}
