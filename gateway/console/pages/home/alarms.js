// The open alarms, for the list of problems and for the cards of their devices.

import { get } from "../../lib/api.js";
import { SEVERITIES } from "../../lib/devices.js";
import { hasRole } from "../../lib/session.js";

/** @typedef {{alarms: any[], total: number}} OpenAlarms */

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
