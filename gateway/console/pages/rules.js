// Rules: the list, and the addresses of their other pages.

import { get, path } from "../lib/api.js";
import { fill, h } from "../lib/dom.js";
import { checkbox, searchBox } from "../lib/form.js";
import { shorten } from "../lib/format.js";
import { keepLoaded } from "../lib/live.js";
import { RULES, canChange } from "../lib/resources.js";
import { siteFileButton } from "../lib/site-file.js";
import { pageFrom, pageQuery, pagedTable } from "../lib/table.js";
import { card, emptyState, linkButton, pageHeader, problemText, row, showError, timeAgo } from "../lib/ui.js";
import { renderRule } from "./rules/detail.js";
import { renderRuleForm } from "./rules/form.js";
import { siteBar } from "./rules/site.js";
import { describeTrigger } from "./rules/spec.js";
import { stateBadge, timerText } from "./rules/status.js";

/** @import { Page } from "../lib/page.js" */

const MAX_SUMMARY_CHARS = 120;

/** @param {Page} page */
async function renderList({ root, signal }) {
  const create = () =>
    canChange(RULES) && linkButton("New rule", "#/rules?new=true", { kind: "primary", icon: "plus" });
  const filter = { search: "", problems: false };
  const list = pagedTable({
    columns: [
      { title: "Rule", cell: (rule) => [
        h("a", { href: path`#/rules/${rule.name}` }, rule.name),
        h("small", { class: "detail" }, shorten(rule.description ?? describeTrigger(rule), MAX_SUMMARY_CHARS)),
      ] },
      { title: "State", cell: ({ status }) => [stateBadge(status), problemText(status.problem)] },
      { title: "Next", cell: ({ status }) => timerText(status.nextTimer) },
      { title: "Last fired", cell: ({ status }) => status.lastFired && timeAgo(status.lastFired) },
    ],
    load: async (page) => pageFrom(await get(RULES, { ...filter, ...pageQuery(page) }, signal), "rules"),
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
  const description = "Rules switch devices, raise alarms and compute values. Their timers survive a restart.";
  fill(root,
    pageHeader("Rules", { description, actions: canChange(RULES) && [siteFileButton(signal), create()] }),
    card({},
      row(
        searchBox("Search rules", (search) => refine({ search })),
        checkbox("", "Only with problems", false, { oninput: ({ target }) => refine({ problems: target.checked }) })),
      list.element),
    site);
}

/** @param {Page} page */
export async function render(page) {
  const [, name, view] = page.segments;
  if (name) return view === "edit" ? renderRuleForm(page, name) : renderRule(page, name);
  return page.query.has("new") ? renderRuleForm(page) : renderList(page);
}
