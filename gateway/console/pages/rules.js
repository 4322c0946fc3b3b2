// Rules: the list, and the addresses of their other pages.

import { get, path } from "../lib/api.js";
import { fill, h, isolate } from "../lib/dom.js";
import { checkbox, searchBox } from "../lib/form.js";
import { shorten } from "../lib/format.js";
import { keepLoaded } from "../lib/live.js";
import { RULES, canChange } from "../lib/resources.js";
import { ruleTitle } from "../lib/rules.js";
import { siteFileButton } from "../lib/site-file.js";
import { pageFrom, pageQuery, pagedTable } from "../lib/table.js";
import { card, emptyState, linkButton, pageHeader, problemText, row, showError, timeAgo } from "../lib/ui.js";
import { renderRule } from "./rules/detail.js";
import { renderRuleForm } from "./rules/form.js";
import { forgetDevices, loadDevicesOf, withNames } from "./rules/names.js";
import { siteBar } from "./rules/site.js";
import { enableSwitch, runButton, stateBadge, timerText } from "./rules/status.js";
import { describeAction, describeTrigger } from "./rules/words.js";

/** @import { Page } from "../lib/page.js" */

const MAX_SUMMARY_CHARS = 140;

/**
 * What a rule does, in a few short lines.
 * @param {any} rule
 */
function summary(rule) {
  const actions = (list = {}) => Object.values(list).map((action) => describeAction(action, rule)).join("; ");
  const lines =
    [describeTrigger(rule), actions(rule.then ?? rule.actions), rule.else && `Otherwise: ${actions(rule.else)}`];
  return lines.map((line) => line && h("small", { class: "detail" }, isolate(shorten(line, MAX_SUMMARY_CHARS))));
}

/** @param {Page} page */
async function renderList({ root, signal }) {
  const create = () =>
    canChange(RULES) && linkButton("New rule", "#/rules?new=true", { kind: "primary", icon: "plus" });
  const filter = { search: "", problems: false };
  /** @type {() => Promise<void>} */
  const refresh = () => list.refresh();
  const list = pagedTable({
    columns: [
      { title: "Rule", cell: (rule) => [h("a", { href: path`#/rules/${rule.name}` }, ruleTitle(rule)), summary(rule)] },
      { title: "State", cell: (rule) =>
        [stateBadge(rule.status), problemText(withNames(rule.status.problem ?? "", rule))] },
      { title: "Next", cell: ({ status }) => timerText(status.nextTimer) },
      { title: "Last fired", cell: ({ status }) => status.lastFired && timeAgo(status.lastFired) },
      { title: "Controls", kind: "actions", cell: (rule) =>
        [runButton(rule, refresh), canChange(RULES) && enableSwitch(rule, refresh)] },
    ],
    async load(page) {
      const response = await get(RULES, { ...filter, ...pageQuery(page) }, signal);
      await loadDevicesOf(response.rules, signal);
      return pageFrom(response, "rules");
    },
    empty: () => (filter.search || filter.problems ? emptyState("search", "No rule matches")
      : emptyState("rule", "No rules yet",
        "Switch a fan when it is hot, turn on lights at sunset, or raise an alarm for a low battery.", create())),
  });
  /** @param {Partial<typeof filter>} change */
  function refine(change) {
    Object.assign(filter, change);
    list.refresh(1).catch(showError);
  }
  const [site] = await Promise.all([siteBar(signal), keepLoaded(list, signal)]);
  const description = "Rules switch devices, raise alarms and compute values. One that you run by hand is a scene.";
  fill(root,
    pageHeader("Rules", { description, actions: canChange(RULES) && [siteFileButton(signal), create()] }),
    card({ class: "rules-list" },
      row(
        searchBox("Search rules", (search) => refine({ search })),
        checkbox("", "Only with problems", false, { oninput: ({ target }) => refine({ problems: target.checked }) })),
      list.element),
    site);
}

/** @param {Page} page */
export async function render(page) {
  const [, name, view] = page.segments;
  forgetDevices();
  if (name) return view === "edit" ? renderRuleForm(page, name) : renderRule(page, name);
  return page.query.has("new") ? renderRuleForm(page) : renderList(page);
}
