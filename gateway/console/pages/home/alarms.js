// The open alarms, for the list of problems and for the cards of their devices.

import { get } from "../../lib/api.js";
import { SEVERITIES } from "../../lib/devices.js";
import { hasRole } from "../../lib/session.js";
import { openAlarmsOf } from "../devices/common.js";

/** @typedef {{alarms: any[], total: number}} OpenAlarms */
/** @typedef {{total: number, tone: import("../../lib/ui.js").Tone}} AlarmCount `tone` is that of the worst alarm. */

const MAX_ALARMS = 200;

/**
 * Returns the worst alarms first, and the number of all.
 * @param {AbortSignal} signal
 * @returns {Promise<OpenAlarms>}
 */
export async function loadOpenAlarms(signal) {
  if (!hasRole("ALARM_READ")) return { alarms: [], total: 0 };
  const query = { resolved: false, pageSize: MAX_ALARMS, withTotalElements: true };
  const load = (severity = "") => get("/alarm/alarms", { ...query, severity }, signal);
  const severities = Object.keys(SEVERITIES);
  /** @type {{alarms: any[], statistics: any}} */
  const { alarms: newest, statistics: { totalElements: total } } = await load();
  if (total <= newest.length) {
    return { alarms: severities.flatMap((severity) => newest.filter((alarm) => alarm.severity === severity)), total };
  }
  // The API sorts by time, and new warnings must not hide an older critical alarm.
  const alarms = [];
  for (const severity of severities) {
    if (alarms.length < MAX_ALARMS) alarms.push(...(await load(severity)).alarms);
  }
  return { alarms, total };
}

/**
 * Counts the open alarms of some devices, by their object ids. A fleet can have more alarms than `loadOpenAlarms` reads.
 * @param {any[]} devices
 * @param {AbortSignal} signal
 * @returns {Promise<Map<string, AlarmCount>>}
 */
export async function loadAlarmCounts(devices, signal) {
  const counts = new Map();
  if (devices.length === 0 || !hasRole("ALARM_READ")) return counts;
  const query = { ids: devices.map(({ objectId }) => objectId).join(), pageSize: devices.length, withChildren: false };
  const { managedObjects } = await get("/inventory/managedObjects", query, signal);
  for (const object of managedObjects) {
    const bySeverity = openAlarmsOf(object);
    const total = bySeverity.reduce((sum, { open }) => sum + open, 0);
    if (total > 0) counts.set(object.id, { total, tone: bySeverity[0].tone });
  }
  return counts;
}
