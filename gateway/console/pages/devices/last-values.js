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
 * @property {number | null} unreadSince Measurements from this time on may have a newer value than `last`.
 */

const RECENT_MEASUREMENTS = 30;

/**
 * @param {any} value
 * @returns {[string, any][]}
 */
function fieldsOf(value) {
  return value && typeof value === "object" && !Array.isArray(value) ? Object.entries(value) : [];
}

/**
 * @param {string} source The ID of the device.
 * @param {AbortSignal} signal
 */
export function lastValues(source, signal) {
  /** @type {Map<string, DeviceSeries>} */
  const known = new Map();
  let newestTime = 0;

  /**
   * @param {string} fragment
   * @param {string} name
   */
  function seriesOf(fragment, name) {
    const key = `${fragment}.${name}`;
    const label = fragment === name ? name : `${fragment.replace(/^c8y_/, "")} · ${name}`;
    const series = known.get(key) ?? { key, fragment, name, label, unreadSince: 0 };
    known.set(key, series);
    return series;
  }

  /**
   * @param {Record<string, string | number>} query
   * @returns {Promise<any[]>} Oldest first.
   */
  async function read(query) {
    return (await get("/measurement/measurements", { source, ...query }, signal)).measurements.reverse();
  }

  /**
   * Records the values of a measurement, and returns their series.
   * @param {any} measurement
   */
  function record(measurement) {
    const time = Date.parse(measurement.time);
    return fieldsOf(measurement).flatMap(([fragment, fields]) =>
      fieldsOf(fields).filter(([, point]) => Number.isFinite(point?.value)).map(([name, { value, unit }]) => {
        const series = seriesOf(fragment, name);
        if (time >= (series.last?.time ?? 0)) series.last = { value, unit: typeof unit === "string" ? unit : "", time };
        return series;
      }));
  }

  async function readRecent() {
    const measurements = await read({ pageSize: RECENT_MEASUREMENTS });
    const times = measurements.map(({ time }) => Date.parse(time));
    // A busy device can have sent more since the last refresh than one request reads.
    if (times.length === RECENT_MEASUREMENTS && times[0] > newestTime) {
      for (const series of known.values()) series.unreadSince ??= newestTime;
    }
    newestTime = Math.min(times.at(-1) ?? 0, Date.now());
    for (const series of measurements.flatMap(record)) series.unreadSince = null;
  }

  return {
    /** Reads the newest measurements, and the names of the series that they lack. Returns all series, by label. */
    async refresh() {
      const target = path`/inventory/managedObjects/${source}`;
      const [{ c8y_SupportedSeries: keys }] = await Promise.all([
        get(`${target}/supportedSeries`, {}, signal),
        readRecent(),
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
     * Searches for series that the newest measurements lack. A search can be slow, so none covers a time twice.
     * @param {DeviceSeries[]} wanted
     */
    async lookUp(wanted) {
      for (const series of wanted) {
        if (series.unreadSince === null) continue;
        const dateFrom = new Date(series.unreadSince).toISOString();
        series.unreadSince = null;
        const query = { valueFragmentType: series.fragment, valueFragmentSeries: series.name, dateFrom, pageSize: 1 };
        (await read(query)).forEach(record);
      }
    },
  };
}
