// What needs attention: open alarms, offline devices, and the problems of the gateway and its sites.
//
// A user can dismiss a problem in this browser until it changes or ends. The system's page always shows all of them.

import { get } from "../../lib/api.js";
import { SEVERITIES, deviceLink, deviceName } from "../../lib/devices.js";
import { h } from "../../lib/dom.js";
import { count, sentenceCase, shorten } from "../../lib/format.js";
import { patch } from "../../lib/patch.js";
import { DEVICES } from "../../lib/resources.js";
import { currentLogin, hasRole } from "../../lib/session.js";
import { SITE_SEPARATOR, currentProblemCount, siteAddress, siteLink } from "../../lib/sites.js";
import { button, muted, row, timeAgo } from "../../lib/ui.js";
import { problemsCard, statusProblems } from "../overview/health.js";
import { loadOpenAlarms } from "./alarms.js";

/** @import { Problem } from "../overview/health.js" */
/** @import { LoadSites, Site } from "../../lib/sites.js" */

/** More alarms than this would push the other problems out of sight, so they follow those. */
const SHOWN = 3;
const MAX_ALARM_ROWS = 20;
const MAX_TEXT_CHARS = 100;
const MAX_DISMISSED = 100;
const TONES = ["bad", "warning", "info"];
const SITE_ALARM_PREFIX = "tidegate_Problem_site ";

/**
 * @param {any} alarm
 * @param {number} total
 * @returns {Problem}
 */
function alarmProblem({ id, severity, status, text, source, time }, total) {
  return {
    key: `alarm ${id} ${severity}`,
    symbol: "alarm",
    tone: SEVERITIES[severity],
    sentence: shorten(`${deviceName(source)}: ${text.trim() || "Alarm"}`, MAX_TEXT_CHARS),
    details: [muted(sentenceCase(status === "ACTIVE" ? severity : status), " · ", deviceLink(source), " · ", timeAgo(time))],
    action: [`Show ${count(total, "alarm")}`, "#/alarms"],
  };
}

/**
 * Whether an alarm of the gateway has only this cause.
 * @param {any} alarm
 * @param {unknown} cause
 */
function hasOnlyCause(alarm, cause) {
  return JSON.stringify(alarm.tidegate_Problem?.causes) === JSON.stringify([cause]);
}

/**
 * The name of the site that an alarm calls silent, if that site is connected again.
 * @param {any} alarm
 * @param {Map<string, Site> | undefined} sites
 * @param {AbortSignal} signal
 * @returns {Promise<string | undefined>}
 */
async function recoveredSite(alarm, sites, signal) {
  if (!alarm.type.startsWith(SITE_ALARM_PREFIX) || !hasOnlyCause(alarm, { status: "silent" })) return undefined;
  const name = alarm.type.slice(SITE_ALARM_PREFIX.length);
  if (sites) return sites.get(name)?.state === "connected" ? name : undefined;
  if (!hasRole("INVENTORY_READ")) return undefined;
  // This user may not list the sites, but all devices of a silent site are offline.
  const prefix = name + SITE_SEPARATOR;
  /** @type {{devices: any[]}} */
  const { devices } = await get(DEVICES, { search: prefix }, signal);
  return devices.some(({ id, online }) => id.startsWith(prefix) && online !== false) ? name : undefined;
}

/**
 * @param {string} name
 * @returns {Problem}
 */
function recoveryNotice(name) {
  return {
    key: `recovered ${name}`,
    symbol: "check",
    tone: "good",
    sentence: `The site ${name} has recovered.`,
    details: [muted("Its alarm clears once the link has stayed up for a minute, or longer after repeated outages.")],
    action: ["Open the site", siteAddress(name)],
  };
}

/**
 * The gateway's own status only counts the problems that its sites report.
 * @param {Map<string, Site> | undefined} sites
 * @returns {Problem[]}
 */
function siteProblems(sites) {
  const troubled = [...sites?.values() ?? []].filter((site) => currentProblemCount(site) > 0);
  if (troubled.length === 0) return [];
  const [first] = troubled;
  const listed = troubled.slice(0, SHOWN);
  const isOne = troubled.length === 1;
  return [{
    key: `sites ${troubled.length} ${listed.map((site) => `${site.name}:${currentProblemCount(site)}`)}`,
    symbol: "entity",
    tone: "warning",
    sentence: isOne
      ? `The site ${first.name} reports ${count(currentProblemCount(first), "problem")}.`
      : `${count(troubled.length, "site")} report problems.`,
    details: listed.map(({ name, report }) => h("p", null, siteLink(name), ": ", report?.problems[0])),
    action: isOne ? ["Open the site", siteAddress(first.name)] : ["Open the sites", "#/sites"],
  }];
}

/**
 * @param {{devices: any[], statistics: any}} offline
 * @param {any[]} alarms The listed alarms. A device that is offline is not listed twice.
 * @returns {Problem[]}
 */
function offlineProblems({ devices, statistics: { totalElements: total } }, alarms) {
  const hasAlarm = (/** @type {any} */ { objectId }) =>
    alarms.some((alarm) => alarm.source.id === objectId && hasOnlyCause(alarm, "offline"));
  if (total <= devices.length && devices.every(hasAlarm)) return [];
  const links = devices.map((device, index) => [index > 0 && ", ", deviceLink(device)]);
  return [{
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

/**
 * @param {AbortSignal} signal
 * @param {LoadSites} loadSites
 */
export function attentionSection(signal, loadSites) {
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
    const dismissedAlarms = dismissed.filter((key) => key.startsWith("alarm ")).length;
    /** @type {Promise<import("../overview/types.js").Overview>} */
    const loadingOverview = get("/tidegate/v1/overview", {}, signal);
    const [overview, open, offline, sites] = await Promise.all([
      loadingOverview,
      loadOpenAlarms(signal),
      hasRole("INVENTORY_READ") && get(DEVICES, { offline: true, pageSize: SHOWN, withTotalElements: true }, signal),
      loadSites(),
    ]);
    alarmCount = open.total;
    // Approvals have their own notice.
    if (overview.health) overview.health.parts = overview.health.parts.filter((check) => !check.awaitsApproval);
    // A problem alarm repeats the sentence of the status, which has the details.
    const ofStatus = statusProblems(overview);
    const repeatsStatus = (/** @type {any} */ { source, text }) =>
      ofStatus.some(({ sentence }) => `${deviceName(source)}: ${text}.` === `Tidegate: ${sentence}`);
    const listed = open.alarms.filter((alarm) => !repeatsStatus(alarm)).slice(0, MAX_ALARM_ROWS + dismissedAlarms);
    const recovered = await Promise.all(listed.map((alarm) => recoveredSite(alarm, sites, signal)));
    const alarms = listed.filter((_, index) => !recovered[index]);
    const first = alarms.slice(0, SHOWN + dismissedAlarms);
    const toProblem = (/** @type {any} */ alarm) => alarmProblem(alarm, open.total);
    const ofDevices = offline ? offlineProblems(offline, alarms) : [];
    problems = [...first.map(toProblem), ...ofDevices, ...ofStatus, ...siteProblems(sites)];
    problems.sort((a, b) => TONES.indexOf(a.tone) - TONES.indexOf(b.tone));
    problems.push(...alarms.slice(first.length).map(toProblem));
    problems.push(...recovered.flatMap((name) => (name ? [recoveryNotice(name)] : [])));
    // A problem that has ended is new when it returns.
    show(dismissed.filter((key) => problems.some((problem) => problem.key === key)));
    return overview;
  }

  return { element, refresh };
}
