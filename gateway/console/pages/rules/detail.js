// The page of one rule: what it does, its state, and what it has done.

import { get, path, request } from "../../lib/api.js";
import { deleteButton } from "../../lib/delete-button.js";
import { fill, h, isolate } from "../../lib/dom.js";
import { count, number } from "../../lib/format.js";
import { REFRESH_MS, every } from "../../lib/live.js";
import { navigate } from "../../lib/page.js";
import { patch } from "../../lib/patch.js";
import { pluginLink } from "../../lib/plugins.js";
import { RULES, canChange } from "../../lib/resources.js";
import { pageOf, pagedTable } from "../../lib/table.js";
import {
  button, card, code, facts, linkButton, muted, notice, pageHeader, problemText, timeAgo,
} from "../../lib/ui.js";
import { safeStateText } from "./safety.js";
import { describeAction, describeTrigger, describeValue, loadSpec, triggerOf } from "./spec.js";
import { firingTable, savedWarnings, stateBadge, timerText, valueList, warningNotice } from "./status.js";
import { trialCard } from "./trial.js";
import { elseTitle, optionFacts } from "./triggers.js";

/** @import { Child } from "../../lib/dom.js" */

/** @param {any} rule */
function definition(rule) {
  const lines = (/** @type {Child[]} */ items) => items.length > 0 && items.map((item) => h("div", null, item));
  const actions = (list = {}) => lines(Object.values(list).map(describeAction));
  return facts([
    ["Values", lines(Object.entries(rule.values ?? {}).map(([alias, source]) =>
      [code(alias), " is ", isolate(describeValue(source))]))],
    ["Trigger", describeTrigger(rule)],
    ["Then", actions(rule.then)],
    [elseTitle({ rule, trigger: triggerOf(rule) }) || "", actions(rule.else)],
    ["Plugin", rule.plugin && pluginLink(rule.plugin)],
    ["Its actions", actions(rule.actions)],
    ["Safe state", safeStateText(rule, rule.status.safe)],
    ...optionFacts(rule),
  ]);
}

/** @param {any} instance */
function valuesCell({ values, missing = [], tooOld = [], unavailable = [], notices = [] }) {
  /** @param {string} name */
  const reason = (name) =>
    unavailable.includes(name) ? "Unavailable: " : tooOld.includes(name) ? "Too old: " : "Waiting for ";
  return [valueList(values), ...[...new Set([...missing, ...unavailable])].map((name) =>
    h("small", { class: "detail fault" }, reason(name), isolate(name))),
  ...notices.map((/** @type {string} */ text) => h("small", { class: "detail" }, text))];
}

/** @param {() => any} status */
function instanceTable(status) {
  return pagedTable({
    columns: [
      { title: "State", cell: (instance) => [
        instance.device && [h("strong", null, instance.device), " "],
        stateBadge(instance),
        instance.waitsForReading && h("small", { class: "detail" }, "Waiting for a new reading"),
        problemText(instance.problem),
      ] },
      { title: "Changed", cell: ({ since }) => since && timeAgo(since) },
      { title: "Values", cell: valuesCell },
      { title: "Next", cell: ({ nextTimer }) => timerText(nextTimer) },
    ],
    load: (page) => pageOf(status().instances ?? [], page),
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
  const instances = instanceTable(() => rule.status);
  const firings = firingTable(() => rule.status.firings ?? [], () => muted("The rule has not fired yet."));
  const toggle = button("", async () => {
    const enabled = rule.enabled === false;
    await request("PUT", target, { json: { ...(await loadSpec(name, signal)), enabled } });
    await refresh();
  });

  async function refresh() {
    rule = await get(target, {}, signal);
    const { status } = rule;
    const shown = status.instances?.length;
    fill(state, stateBadge(status));
    fill(toggle, rule.enabled === false ? "Enable" : "Disable");
    fill(omitted, shown < status.instanceCount && `${number(shown)} of ${count(status.instanceCount, "device")}`);
    problem.hidden = !status.problem;
    patch(problem, notice("bad", status.problem));
    patch(summary, definition(rule));
    await Promise.all([instances.refresh(), firings.refresh()]);
  }

  const remove = deleteButton({
    what: `the rule ${name}`,
    consequence: "Its alarms are cleared, and its state and firings are deleted.",
    target,
    onDeleted: () => navigate("#/rules"),
  });
  await refresh();
  const actions = canChange(RULES) &&
    [toggle, linkButton("Edit", path`#/rules/${name}/edit`, { kind: "primary" }), remove];
  fill(root,
    pageHeader(name, { parent: ["Rules", "#/rules"], status: state, description: rule.description, actions }),
    problem,
    warningNotice(savedWarnings.get(name)),
    card({}, summary),
    card({ title: "Now", actions: omitted }, instances.element),
    card({ title: "Last firings" }, firings.element),
    canChange(RULES) && trialCard(() => ({ name }), signal));
  savedWarnings.delete(name);
  every(REFRESH_MS, signal, refresh);
}
