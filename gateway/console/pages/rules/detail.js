// The page of one rule: what it does, its state, and what it has done.

import { get, path } from "../../lib/api.js";
import { deleteButton } from "../../lib/delete-button.js";
import { fill, h, isolate } from "../../lib/dom.js";
import { count, number } from "../../lib/format.js";
import { REFRESH_MS, every } from "../../lib/live.js";
import { navigate } from "../../lib/page.js";
import { patch } from "../../lib/patch.js";
import { pluginLink } from "../../lib/plugins.js";
import { RULES, canChange } from "../../lib/resources.js";
import { ruleTitle } from "../../lib/rules.js";
import { pagedTable } from "../../lib/table.js";
import { card, facts, linkButton, muted, notice, pageHeader, problemText, timeAgo } from "../../lib/ui.js";
import { aliasTitle, deviceTitle, loadDevicesOf, valueTitle, withNames } from "./names.js";
import { safeStateText } from "./safety.js";
import { aliasesOf, parseRef, triggerOf } from "./spec.js";
import {
  enableSwitch, firingTable, pageWithDevices, runButton, savedWarnings, stateBadge, timerText, valueList, warningNotice,
} from "./status.js";
import { trialCard } from "./trial.js";
import { elseTitle, optionFacts } from "./triggers.js";
import { describeAction, describeTrigger } from "./words.js";

/** @import { Child } from "../../lib/dom.js" */

/** @param {any} rule */
function definition(rule) {
  const lines = (/** @type {Child[]} */ items) => items.length > 0 && items.map((item) => h("div", null, item));
  const actions = (list = {}) => lines(Object.values(list).map((action) => describeAction(action, rule)));
  return facts([
    ["Values", lines(aliasesOf(rule).map((alias) => isolate(aliasTitle(rule, alias))))],
    ["Trigger", describeTrigger(rule)],
    ["Then", actions(rule.then)],
    [elseTitle({ rule, trigger: triggerOf(rule) }) || "", actions(rule.else)],
    ["Plugin", rule.plugin && pluginLink(rule.plugin)],
    ["Its actions", actions(rule.actions)],
    ["Safe state", (triggerOf(rule) !== "manual" || rule.status.safe?.declared) && safeStateText(rule, rule.status.safe)],
    ...optionFacts(rule),
  ]);
}

/**
 * @param {any} rule
 * @param {any} instance
 */
function valuesCell(rule, { values, missing = [], tooOld = [], unavailable = [], notices = [] }) {
  /** @param {string} name */
  const reason = (name) =>
    unavailable.includes(name) ? "Unavailable: " : tooOld.includes(name) ? "Too old: " : "Waiting for ";
  return [valueList(rule, values), ...[...new Set([...missing, ...unavailable])].map((name) =>
    h("small", { class: "detail fault" }, reason(name), isolate(valueTitle(parseRef(name))))),
  ...notices.map((/** @type {string} */ text) => h("small", { class: "detail" }, withNames(text, rule)))];
}

/** @param {() => any} rule */
function instanceTable(rule) {
  const status = () => rule().status;
  return pagedTable({
    columns: [
      { title: "State", cell: (instance) => [
        instance.device && [h("strong", null, deviceTitle(instance.device)), " "],
        stateBadge(instance),
        instance.waitsForReading && h("small", { class: "detail" }, "Waiting for a new reading"),
        problemText(instance.problem),
      ] },
      { title: "Changed", cell: ({ since }) => since && timeAgo(since) },
      { title: "Values", cell: (instance) => valuesCell(rule(), instance) },
      { title: "Next", cell: ({ nextTimer }) => timerText(nextTimer) },
    ],
    load: (page) => pageWithDevices(status().instances ?? [], page),
    empty: () => muted(["disabled", "failed"].includes(status().state) ? "The rule does not run."
      : "No device has reported the rule's values yet."),
  });
}

/**
 * @param {import("../../lib/page.js").Page} page
 * @param {string} name
 */
export async function renderRule({ root, signal }, name) {
  const target = RULES + path`/${name}`;
  /** @type {any} */
  let rule;
  const [state, problem, summary, omitted] = [h("span"), h("div"), h("div"), muted("")];
  const controls = h("div", { class: "row" });
  const instances = instanceTable(() => rule);
  const firings = firingTable(() => rule, () => rule.status.firings ?? [], () => muted("The rule has not fired yet."));

  /** @returns {Promise<void>} */
  async function refresh() {
    rule = await get(target, {}, signal);
    await loadDevicesOf([rule], signal);
    const { status } = rule;
    const shown = status.instances?.length;
    fill(state, stateBadge(status));
    patch(controls, canChange(RULES) && enableSwitch(rule, refresh), runButton(rule, refresh));
    fill(omitted, shown < status.instanceCount && `${number(shown)} of ${count(status.instanceCount, "device")}`);
    problem.hidden = !status.problem;
    patch(problem, notice("bad", withNames(status.problem ?? "", rule)));
    patch(summary, definition(rule));
    await Promise.all([instances.refresh(), firings.refresh()]);
  }

  await refresh();
  const remove = deleteButton({
    what: `the rule ${ruleTitle(rule)}`,
    consequence: "Its alarms are cleared, and its state and firings are deleted.",
    target,
    onDeleted: () => navigate("#/rules"),
  });
  const actions =
    [controls, canChange(RULES) && [linkButton("Edit", path`#/rules/${name}/edit`, { kind: "primary" }), remove]];
  fill(root,
    pageHeader(ruleTitle(rule), { parent: ["Rules", "#/rules"], status: state, description: rule.description, actions }),
    problem,
    warningNotice(savedWarnings.get(name), rule),
    card({}, summary),
    card({ title: "Now", actions: omitted }, instances.element),
    card({ title: "Last firings" }, firings.element),
    canChange(RULES) && triggerOf(rule) !== "manual" && trialCard(() => ({ name, rule }), signal));
  savedWarnings.delete(name);
  every(REFRESH_MS, signal, refresh);
}
