// The alarms of all devices, or of one.

import { get, path, request } from "../../lib/api.js";
import { SEVERITIES, deviceLink } from "../../lib/devices.js";
import { fill, h } from "../../lib/dom.js";
import { select } from "../../lib/form.js";
import { count, number, sentenceCase } from "../../lib/format.js";
import { keepLoaded } from "../../lib/live.js";
import { replaceQuery } from "../../lib/page.js";
import { ruleLabel } from "../../lib/rules.js";
import { hasRole } from "../../lib/session.js";
import { pageFrom, pageQuery, pagedTable } from "../../lib/table.js";
import { badge, button, card, emptyState, pageHeader, showError, timeAgo, toast } from "../../lib/ui.js";
import { jsonButton } from "./common.js";

/** @import { Page } from "../../lib/page.js" */

const STATUSES = ["ACTIVE", "ACKNOWLEDGED", "CLEARED"];

/** @param {string} type That of a rule's alarm has the rule's name. */
function origin(type) {
  const rule = /^(?:rule:|rule-command:|tidegate_Problem_rule )([\w-]+)/.exec(type)?.[1];
  return rule ? ["Rule ", ruleLabel(rule)] : type.replace(/^tidegate_Problem_/, "Gateway: ");
}

/**
 * @param {string[]} constants
 * @returns {[string, string][]}
 */
function toOptions(constants) {
  return constants.map((constant) => [constant, sentenceCase(constant)]);
}

/**
 * The columns of a table of alarms. A site's page has only summaries of alarms, which lack a `type`.
 * @param {() => unknown} onChange Called after the user has changed an alarm.
 * @param {{showsDevice?: boolean, timeTitle?: string}} options
 * @returns {(import("../../lib/table.js").Column<any> | false)[]}
 */
export function alarmColumns(onChange, { showsDevice = true, timeTitle = "Last raised" }) {
  /**
   * @param {string} text
   * @param {any} alarm
   * @param {string} newStatus
   */
  const changeButton = (text, alarm, newStatus) => button(text, async () => {
    const target = path`/alarm/alarms/${alarm.id}`;
    // The row can be some seconds old, and acknowledging a cleared alarm would reopen it.
    const isCleared = (await get(target)).status === "CLEARED";
    if (!isCleared) await request("PUT", target, { json: { status: newStatus } });
    toast(isCleared ? "The alarm was already cleared." : `Alarm ${newStatus.toLowerCase()}.`);
    await onChange();
  }, { small: true });

  return [
    { title: "Alarm", cell: (alarm) => [
      h("strong", null, alarm.text),
      alarm.type && h("small", { class: "detail" },
        h("span", null, origin(alarm.type)), alarm.count > 1 && ` · ${number(alarm.count)} times`),
    ] },
    { title: "Severity", cell: (alarm) =>
      badge(sentenceCase(alarm.severity), alarm.status === "CLEARED" ? "neutral" : SEVERITIES[alarm.severity]) },
    showsDevice && { title: "Device", cell: (alarm) => deviceLink(alarm.source) },
    { title: "Status", cell: (alarm) => h("span", { class: "nowrap" }, sentenceCase(alarm.status)) },
    { title: timeTitle, cell: (alarm) => timeAgo(alarm.time) },
    { title: "Actions", kind: "actions", cell: (alarm) => [
      hasRole("ALARM_ADMIN") && [
        alarm.status === "ACTIVE" && changeButton("Acknowledge", alarm, "ACKNOWLEDGED"),
        alarm.status !== "CLEARED" && changeButton("Clear", alarm, "CLEARED"),
      ],
      alarm.type && jsonButton("Alarm", alarm),
    ] },
  ];
}

/**
 * @param {Page} page
 * @param {string} [source] The ID of a device.
 * @param {() => unknown} [onChange] Called after the user has changed an alarm.
 */
export async function alarmCard({ query, signal }, source, onChange) {
  const onchange = () => {
    replaceQuery({ status: status.value, severity: severity.value });
    list.refresh(1).catch(showError);
  };
  const status = select("status", [["", "Open"], ...toOptions(STATUSES), ["all", "Any status"]], query.get("status"),
    { "aria-label": "Status", onchange });
  const severity = select("severity", [["", "Any severity"], ...toOptions(Object.keys(SEVERITIES))],
    query.get("severity"), { "aria-label": "Severity", onchange });
  const total = h("span", { class: "muted devices-total" });

  /** @type {() => Promise<unknown>} */
  const refreshAll = () => Promise.all([list.refresh(), onChange?.()]);
  const list = pagedTable({
    columns: alarmColumns(refreshAll, { showsDevice: !source }),
    async load(page) {
      const byStatus = status.value === "" ? { resolved: false } : status.value !== "all" && { status: status.value };
      const filter = { source, severity: severity.value, ...byStatus };
      const response = await get("/alarm/alarms", { ...filter, ...pageQuery(page) }, signal);
      total.textContent = count(response.statistics.totalElements, "alarm");
      return pageFrom(response, "alarms");
    },
    empty: () => status.value || severity.value
      ? emptyState("search", "No alarm matches")
      : emptyState("check", "No open alarms", "An alarm stays here until its device or a user clears it."),
  });
  await keepLoaded(list, signal);
  return card({}, h("div", { class: "row" }, status, severity, total), list.element);
}

/** @param {Page} page */
export async function renderAlarms(page) {
  const header = pageHeader("Alarms", { description: "Problems that devices, rules and the gateway have reported, the newest first." });
  fill(page.root, header, await alarmCard(page));
}
