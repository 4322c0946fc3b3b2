// Finds the series of a device and their last values. The API has no single request for them.

import { get, path } from "../../lib/api.js";

/** @typedef {{value: number, unit: string, time: number}} Reading */
/**
 * @typedef {object} DeviceSeries
 * @property {string} key `fragment.name`, as the API writes it.
 * @property {string} fragment
 * @property {string} name
 * @property {string} label
 * @property {Reading} [last]
 * @property {boolean} [isLookedUp]
 */

const RECENT_MEASUREMENTS = 30;

/**
 * @param {string} source The id of the device.
 * @param {AbortSignal} signal
 */
export function lastValues(source, signal) {
  /** @type {Map<string, DeviceSeries>} */
  const known = new Map();

  /**
   * @param {string} fragment
   * @param {string} name
   */
  function seriesOf(fragment, name) {
    const key = `${fragment}.${name}`;
    const label = fragment === name ? name : `${fragment.replace(/^c8y_/, "")} · ${name}`;
    const series = known.get(key) ?? { key, fragment, name, label };
    known.set(key, series);
    return series;
  }

  /** @param {Record<string, string | number>} query */
  async function read(query) {
    const { measurements } = await get("/measurement/measurements", { source, ...query }, signal);
    const entries = (/** @type {any} */ value) =>
      value && typeof value === "object" && !Array.isArray(value) ? Object.entries(value) : [];
    for (const measurement of measurements.reverse()) {
      const time = Date.parse(measurement.time);
      for (const [fragment, fields] of entries(measurement)) {
        for (const [name, point] of entries(fields).filter(([, point]) => Number.isFinite(point?.value))) {
          const series = seriesOf(fragment, name);
          const unit = typeof point.unit === "string" ? point.unit : "";
          if (time >= (series.last?.time ?? 0)) series.last = { value: point.value, unit, time };
        }
      }
    }
  }

  return {
    /** Reads the newest measurements, and the names of the series that they lack. Returns all series, by label. */
    async refresh() {
      const target = path`/inventory/managedObjects/${source}`;
      const [{ c8y_SupportedSeries: keys }] = await Promise.all([
        get(`${target}/supportedSeries`, {}, signal),
        read({ pageSize: RECENT_MEASUREMENTS }),
      ]);
      const missing = keys.filter((/** @type {string} */ key) => !known.has(key));
      if (missing.length > 0) {
        // Both parts of a key can contain dots, so it takes the names of the fragments to split it.
        const { c8y_SupportedMeasurements: fragments } = await get(`${target}/supportedMeasurements`, {}, signal);
        for (const key of missing) {
          const fragment = fragments.findLast((/** @type {string} */ name) => key.startsWith(`${name}.`));
          if (fragment !== undefined) seriesOf(fragment, key.slice(fragment.length + 1));
        }
      }
      const { compare } = new Intl.Collator("en", { numeric: true });
      return [...known.values()].sort((a, b) => compare(a.label, b.label));
    },

    /**
     * Searches the history for series that are sent rarely. A search can be slow, so each series gets only one.
     * @param {DeviceSeries[]} wanted
     */
    async lookUp(wanted) {
      for (const series of wanted) {
        if (series.last || series.isLookedUp) continue;
        series.isLookedUp = true;
        await read({ valueFragmentType: series.fragment, valueFragmentSeries: series.name, pageSize: 1 });
      }
    },
  };
}
