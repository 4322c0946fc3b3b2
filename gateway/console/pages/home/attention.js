// The open alarms and the offline devices of the whole site, in a few lines.

import { get } from "../../lib/api.js";
import { SEVERITIES, deviceLink } from "../../lib/devices.js";
import { h } from "../../lib/dom.js";
import { count, sentenceCase, shorten } from "../../lib/format.js";
import { DEVICES } from "../../lib/resources.js";
import { hasRole } from "../../lib/session.js";
import { timeAgo } from "../../lib/ui.js";
import { attentionItem } from "../overview/health.js";

const SHOWN = 3;
const FIRST_PAGE = { pageSize: SHOWN, withTotalElements: true };
const MAX_TEXT_CHARS = 200;

/** @param {AbortSignal} signal */
async function alarmItems(signal) {
  const load = (severity = "") => get("/alarm/alarms", { resolved: false, severity, ...FIRST_PAGE }, signal);
  const total = (await load()).statistics.totalElements;
  // The API sorts by time, and new warnings must not hide an older critical alarm.
  const alarms = [];
  for (const severity of Object.keys(SEVERITIES)) {
    if (alarms.length < Math.min(total, SHOWN)) alarms.push(...(await load(severity)).alarms);
  }
  return alarms.slice(0, SHOWN).map(({ id, severity, status, text, source, time }, index) => attentionItem({
    key: id,
    symbol: "alarm",
    tone: SEVERITIES[severity],
    title: shorten(text.trim() || "Alarm", MAX_TEXT_CHARS),
    state: sentenceCase(status === "ACTIVE" ? severity : status),
    action: index === 0 ? [`Show ${count(total, "alarm")}`, "#/alarms"] : [],
  }, h("p", { class: "muted" }, deviceLink(source), " · ", timeAgo(time))));
}

/** @param {AbortSignal} signal */
async function offlineItems(signal) {
  /** @type {{devices: any[], statistics: any}} */
  const { devices, statistics: { totalElements } } = await get(DEVICES, { offline: true, ...FIRST_PAGE }, signal);
  const names = devices.map((device, index) => [index > 0 && ", ", deviceLink(device)]);
  return devices.length === 0 ? [] : [attentionItem({
    key: "offline",
    symbol: "device",
    tone: "warning",
    title: count(totalElements, "device"),
    state: "Offline",
    action: ["Show offline devices", "#/devices?view=offline"],
  }, h("p", null, names, totalElements > SHOWN && ", …"))];
}

/** @param {AbortSignal} signal */
export async function loadDeviceProblems(signal) {
  const alarms = hasRole("ALARM_READ") ? alarmItems(signal) : [];
  const offline = hasRole("INVENTORY_READ") ? offlineItems(signal) : [];
  return (await Promise.all([alarms, offline])).flat();
}
