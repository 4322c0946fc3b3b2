// What needs attention: open alarms, offline devices and the gateway's problems.
//
// A user can dismiss a problem in this browser until it changes or ends. The system's page always shows all of them.

import { get } from "../../lib/api.js";
import { SEVERITIES, deviceLink, deviceName } from "../../lib/devices.js";
import { h } from "../../lib/dom.js";
import { count, sentenceCase, shorten } from "../../lib/format.js";
import { patch } from "../../lib/patch.js";
import { DEVICES } from "../../lib/resources.js";
import { currentLogin, hasRole } from "../../lib/session.js";
import { button, muted, row, timeAgo } from "../../lib/ui.js";
import { problemsCard, statusProblems } from "../overview/health.js";
import { loadOpenAlarms } from "./alarms.js";

/** @import { Problem } from "../overview/health.js" */

const SHOWN = 3;
const MAX_TEXT_CHARS = 100;
const MAX_DISMISSED = 100;
const TONES = ["bad", "warning", "info"];

/**
 * @param {import("./alarms.js").OpenAlarms} open
 * @param {number} limit
 * @returns {Problem[]}
 */
function alarmProblems({ alarms, total }, limit) {
  return alarms.slice(0, limit).map(({ id, severity, status, text, source, time }) => ({
    key: `alarm ${id} ${severity}`,
    symbol: "alarm",
    tone: SEVERITIES[severity],
    sentence: shorten(`${deviceName(source)}: ${text.trim() || "Alarm"}`, MAX_TEXT_CHARS),
    details: [muted(sentenceCase(status === "ACTIVE" ? severity : status), " · ", deviceLink(source), " · ", timeAgo(time))],
    action: [`Show ${count(total, "alarm")}`, "#/alarms"],
  }));
}

/**
 * @param {AbortSignal} signal
 * @returns {Promise<Problem[]>}
 */
async function offlineProblems(signal) {
  /** @type {{devices: any[], statistics: any}} */
  const { devices, statistics: { totalElements: total } } =
    await get(DEVICES, { offline: true, pageSize: SHOWN, withTotalElements: true }, signal);
  const links = devices.map((device, index) => [index > 0 && ", ", deviceLink(device)]);
  return devices.length === 0 ? [] : [{
    // One more device that is offline is a change.
    key: `offline ${total} ${devices.map(({ objectId }) => objectId)}`,
    symbol: "device",
    tone: "warning",
    sentence: total === 1
      ? `${shorten(deviceName(devices[0]), MAX_TEXT_CHARS)} is offline.`
      : `${count(total, "device")} are offline.`,
    details: [h("p", null, links, total > SHOWN && ", …")],
    action: ["Show offline devices", "#/devices?view=offline"],
  }];
}

/** @param {AbortSignal} signal */
export function attentionSection(signal) {
  const element = h("div", { class: "overview-part" });
  const storageKey = `tidegate:dismissed:${currentLogin()?.tenant}/${currentLogin()?.user}`;
  /** @type {Problem[]} */
  let problems = [];
  /** @type {string[]} */
  let dismissed = [];
  let alarmCount = 0;

  function load() {
    try {
      dismissed = [...JSON.parse(localStorage.getItem(storageKey) ?? "[]")];
    } catch {
      // The browser forbids storage.
    }
  }

  /** @param {string[]} keys */
  function show(keys) {
    dismissed = keys.slice(-MAX_DISMISSED);
    try {
      if (dismissed.length > 0) localStorage.setItem(storageKey, JSON.stringify(dismissed));
      else localStorage.removeItem(storageKey);
    } catch {
      // They stay dismissed until the user leaves the page.
    }
    const open = problems.filter(({ key }) => !dismissed.includes(key));
    const total = alarmCount > 0 && h("a", { href: "#/alarms" }, count(alarmCount, "open alarm"));
    patch(element, problemsCard(open, (key) => show([...dismissed, key]), total), dismissed.length > 0 &&
      row(button(`Show ${count(dismissed.length, "dismissed problem")}`, () => show([]), { kind: "quiet", small: true })));
  }

  /** Returns the overview that it has read. */
  async function refresh() {
    // Another tab may have dismissed something.
    load();
    const alarmLimit = SHOWN + dismissed.filter((key) => key.startsWith("alarm ")).length;
    /** @type {[import("../overview/types.js").Overview, import("./alarms.js").OpenAlarms, Problem[]]} */
    const [overview, open, offline] = await Promise.all([
      get("/tidegate/v1/overview", {}, signal),
      loadOpenAlarms(signal),
      hasRole("INVENTORY_READ") ? offlineProblems(signal) : [],
    ]);
    const alarms = alarmProblems(open, alarmLimit);
    alarmCount = open.total;
    // Approvals have their own notice.
    if (overview.health) overview.health.parts = overview.health.parts.filter((check) => !check.awaitsApproval);
    // A problem alarm repeats the sentence of the status, which has the details.
    const ofStatus = statusProblems(overview);
    const others = alarms.filter((alarm) =>
      !ofStatus.some((it) => `${alarm.sentence}.` === `Tidegate: ${it.sentence}`));
    problems = [...others, ...offline, ...ofStatus];
    problems.sort((a, b) => TONES.indexOf(a.tone) - TONES.indexOf(b.tone));
    // A problem that has ended is new when it returns.
    show(dismissed.filter((key) => problems.some((problem) => problem.key === key)));
    return overview;
  }

  return { element, refresh };
}
