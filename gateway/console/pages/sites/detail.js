// The page of one site: its problems, open alarms, revision and devices.

import { get, path } from "../../lib/api.js";
import { fill, h } from "../../lib/dom.js";
import { bytes, capitalize, count, number } from "../../lib/format.js";
import { REFRESH_MS, every } from "../../lib/live.js";
import { link } from "../../lib/links.js";
import { patch } from "../../lib/patch.js";
import { hasRole } from "../../lib/session.js";
import { SITES, SITE_SEPARATOR, stateBadge } from "../../lib/sites.js";
import { pageOf, pagedTable } from "../../lib/table.js";
import { card, code, facts, muted, pageHeader, timeAgo } from "../../lib/ui.js";
import { alarmColumns } from "../devices/alarms.js";
import { deviceSections } from "../home/devices.js";
import { problemsCard, withCode } from "../overview/health.js";
import { centralProblems, revisionNumbers, revisionState, silenceProblems } from "./status.js";

/** @import { Report, Site } from "../../lib/sites.js" */
/** @import { SiteProblem } from "./status.js" */
/**
 * @typedef {{id: string, objectId: string, device: string | null, severity: string, status: string, text: string,
 *   since: string}} SiteAlarm
 */
/** @typedef {Site & {alarms?: SiteAlarm[], objectIds: string[]}} SiteDetails */

/** The limit of the parameter `ids`. */
const MAX_DEVICES = 2000;

/**
 * @param {Report} [report]
 * @returns {SiteProblem[]}
 */
function reportedProblems(report) {
  if (!report) return [];
  const missingCause = hasRole("TIDEGATE_OPERATOR")
    ? "The site sends the cause only if its output has `statusDetails`. `tidegate status` shows it there."
    : "Only an operator can see the cause.";
  const problems = (report.details ?? []).map((details) => ({ cause: missingCause, ...details }));
  const more = report.problemCount - new Set(problems.map(({ summary }) => summary)).size;
  if (more <= 0) return problems;
  return [...problems, { summary: count(more, "more problem"), cause: "`tidegate status` lists all at the site." }];
}

/** @param {Site} site */
function problemsSection(site) {
  const problems = [...silenceProblems(site), ...centralProblems(site), ...reportedProblems(site.report)];
  // As in the gateway's own status, one sentence can have several causes.
  return problemsCard([...new Set(problems.map(({ summary }) => summary))].map((sentence) => {
    const same = problems.filter(({ summary }) => summary === sentence);
    const remedies = [...new Set(same.flatMap(({ remedy }) => remedy || []))];
    const causes = [...new Set(same.flatMap(({ cause }) => cause || []))];
    return {
      key: sentence,
      symbol: "warning",
      tone: same[0].tone ?? "warning",
      sentence,
      details: [...remedies.map((remedy) => h("p", null, remedy)), ...causes.map((cause) => muted(withCode(cause)))],
      action: [],
    };
  }));
}

/** @param {string[]} [lines] */
function lineList(lines = []) {
  return lines.length > 0 &&
    h("ul", { class: "plain sites-lines" }, lines.map((line) => h("li", null, withCode(line))));
}

/** @param {Site} site */
function revisionCard({ revision, report }) {
  if (!revision) return card({ title: "Revision" }, muted("No roll-out concerns this site."));
  const { localEdits, leftovers, warnings } = report?.revisions ?? {};
  // A reason can begin with a file name, which must keep its case.
  const reasons = revision.reasons.map((reason) => reason.replace(/^(it|the|this|several) /, capitalize));
  const { runs, target } = revisionNumbers(revision);
  const { meaning } = revisionState(revision);
  return card({ title: "Revision" }, facts([
    ["Runs", runs],
    ["Target", target],
    ["Why", (meaning || reasons.length > 0) && [meaning && h("p", null, meaning), lineList(reasons)]],
    ["Local edits", lineList(localEdits) || (revision.running !== undefined && "None")],
    ["Kept for their data", lineList(leftovers)],
    ["Warnings", lineList(warnings)],
  ]));
}

/** @param {Site} site */
function gatewayCard({ lastSeen, report, storedBytes, maxBytes }) {
  return card({ title: "Gateway" }, facts([
    ["Last contact", lastSeen ? timeAgo(lastSeen) : "Never"],
    ["Version", report?.version],
    ["Set-up", code(report?.setupHash)],
    ["Disk", report?.diskPercent !== undefined && `${report.diskPercent}% full`],
    ["Backlog", report && count(report.backlogMessages, "message")],
    ["Stored here", `${bytes(storedBytes)} of ${bytes(maxBytes)}`],
  ]));
}

/**
 * Gives an alarm the fields that it has in the alarms API.
 * @param {SiteAlarm} alarm
 */
function toAlarmRow({ objectId, device, since, ...alarm }) {
  return { ...alarm, source: { id: objectId, name: device }, time: since };
}

/**
 * @param {import("../../lib/page.js").Page} page
 * @param {string} name
 */
export async function renderSite(page, name) {
  const { root, signal } = page;
  /** @type {() => Promise<SiteDetails>} */
  const load = () => get(SITES + path`/${name}`, {}, signal);
  let site = await load();
  let lastRequest = 0;
  const status = h("span");
  const problems = h("div", { class: "overview-part" });
  const summary = h("div", { class: "columns" });
  const alarmTotal = h("span", { class: "muted" });
  const deviceLimit = h("div", { class: "overview-part" });
  const alarms = pagedTable({
    columns: alarmColumns(refresh, { timeTitle: "Since" }),
    load: (pageNumber) => pageOf((site.alarms ?? []).map(toAlarmRow), pageNumber),
    empty: () => muted(site.openAlarms > 0 ? "Your roles do not show alarms." : "No open alarms."),
  });

  async function draw() {
    const listed = site.alarms?.length ?? site.openAlarms;
    const total = count(site.openAlarms, "open alarm");
    patch(status, stateBadge(site));
    patch(problems, problemsSection(site));
    patch(summary, revisionCard(site), gatewayCard(site));
    patch(alarmTotal, listed < site.openAlarms ? `The most urgent ${number(listed)} of ${total}` : listed > 0 && total);
    patch(deviceLimit, site.objectIds.length > MAX_DEVICES && muted(`This page has ${count(MAX_DEVICES, "device")}. `,
      link(path`#/devices?search=${name + SITE_SEPARATOR}`, null, "Show all")));
    await alarms.refresh();
  }

  async function refresh() {
    const request = ++lastRequest;
    const loaded = await load();
    if (request !== lastRequest) return;
    site = loaded;
    await draw();
  }

  const deviceIds = () => site.objectIds.slice(0, MAX_DEVICES);
  const [devices] = await Promise.all([hasRole("INVENTORY_READ") && deviceSections(page, { deviceIds }), draw()]);
  fill(root,
    pageHeader(name, { parent: ["Sites", "#/sites"], status }),
    problems,
    card({ title: "Alarms", actions: alarmTotal }, alarms.element),
    summary,
    devices,
    deviceLimit);
  every(REFRESH_MS, signal, refresh);
}
