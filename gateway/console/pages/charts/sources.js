// Finds the devices and values that a chart names.

import { get, path } from "../../lib/api.js";
import { deviceName } from "../../lib/devices.js";
import { splitKey } from "../../lib/history/spec.js";
import { DEVICES } from "../../lib/resources.js";
import { describedValue } from "../../lib/values.js";
import { toReading } from "../home/readings.js";

/** @import { ChartHistory, Source } from "../../lib/history/load.js" */

/**
 * @param {any} device
 * @param {import("../../lib/values.js").Value} value
 * @returns {Source}
 */
export function toSource(device, value) {
  const reading = toReading(device, value);
  const style = ["boolean", "string"].includes(typeof reading.value) ? "steps" : "line";
  return { device, reading, style, name: `${deviceName(device)}: ${reading.label}` };
}

/**
 * The colour of each source is its position in the chart's fields. A missing device becomes a problem of `history`.
 * @param {import("../../lib/history/spec.js").ChartSpec} spec
 * @param {Pick<ChartHistory, "problems" | "signal">} history
 * @returns {Promise<Source[]>}
 */
export async function findSources({ values = [], consumption = [] }, { problems, signal }) {
  const wanted = [...values, ...consumption].map(splitKey);
  const addresses = [...new Set(wanted.map(([address]) => address))];
  const devices = await Promise.all(addresses.map((address) =>
    get(DEVICES + path`/${address}`, {}, signal).catch((error) => {
      if (![400, 404, 409].includes(error.status)) throw error;
      problems.add(`${address}: ${error.status === 404 ? "There is no such device." : error.message}`);
    })));
  return wanted.flatMap(([address, name], colour) => {
    const device = devices[addresses.indexOf(address)];
    if (!device) return [];
    const source = toSource(device, describedValue(device, name));
    return { ...source, colour, style: colour < values.length ? source.style : "bars" };
  });
}
