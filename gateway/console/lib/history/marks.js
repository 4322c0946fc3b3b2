// Loads the alarms of a chart's devices, and the firings of the rules that read or set its values.

import { get } from "../api.js";
import { periodText } from "../chart/time.js";
import { deviceName } from "../devices.js";
import { ROLES, RULES } from "../resources.js";
import { hasRole } from "../session.js";
import { timeParameters } from "./load.js";

/** @import { ChartHistory } from "./load.js" */
/** @typedef {{marks: import("../chart.js").Mark[], note?: string | false}} Marks The note says which are missing. */

const MAX_ALARMS = 200;

/**
 * @param {ChartHistory} history
 * @returns {Promise<Marks>}
 */
async function loadFirings({ tracks, span, timeZone, signal }) {
  if (!hasRole(...ROLES[RULES])) return { marks: [], note: "Your roles do not show rule firings." };
  // A rule can name a device in either way.
  const values = tracks.flatMap(({ device, reading }) =>
    [device.id, `id:${device.objectId}`].map((address) => ["value", `${address}/${reading.name}`]));
  /** @type {{firings: any[], incompleteUntil: string}} */
  const { firings, incompleteUntil } =
    await get(`/tidegate/v1/firings?${new URLSearchParams(values)}`, timeParameters(span), signal);
  const until = Date.parse(incompleteUntil);
  return {
    marks: firings.map(({ time, rule, label = rule, branch }) => (branch === "then"
      ? { time: Date.parse(time), tone: "warning", text: `Rule ${label} fired` }
      : { time: Date.parse(time), tone: "neutral", text: `Rule ${label} cleared` })),
    note: !isNaN(until) && `Not all rule firings before ${periodText(until, until, timeZone)} are marked.`,
  };
}

/**
 * @param {ChartHistory} history
 * @param {any} device
 * @returns {Promise<Marks>}
 */
async function loadAlarms({ span, signal }, device) {
  if (!hasRole("ALARM_READ")) return { marks: [], note: "Your roles do not show alarms." };
  const { from, to } = timeParameters(span);
  const query = { source: device.objectId, dateFrom: from, dateTo: to, pageSize: MAX_ALARMS + 1 };
  /** @type {{alarms: any[]}} */
  const { alarms } = await get("/alarm/alarms", query, signal);
  return {
    marks: alarms.slice(0, MAX_ALARMS).map(({ time, firstOccurrenceTime, text }) => ({
      time: Date.parse(Date.parse(firstOccurrenceTime) >= span.start ? firstOccurrenceTime : time),
      tone: "bad",
      text: `Alarm of ${deviceName(device)}: ${text}`,
    })),
    note: alarms.length > MAX_ALARMS && `Only ${MAX_ALARMS} alarms of ${deviceName(device)} are marked; zoom in.`,
  };
}

/**
 * Returns the marks, newest first. A chart is useful without them, so a failure only adds a note.
 * @param {ChartHistory} history
 */
export async function loadMarks(history) {
  const devices = [...new Map(history.tracks.map(({ device }) => [device.objectId, device])).values()];
  const requests = [loadFirings(history), ...devices.map((device) => loadAlarms(history, device))];
  const parts = await Promise.all(requests.map((request) =>
    request.catch((error) => ({ marks: [], note: `Some marks are missing: ${error.message}` }))));
  return {
    marks: parts.flatMap(({ marks }) => marks).sort((a, b) => b.time - a.time),
    notes: [...new Set(parts.flatMap(({ note }) => note || []))],
  };
}
