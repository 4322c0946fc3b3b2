// The sites of a central gateway. Those that need attention come first.

import { get } from "../lib/api.js";
import { fill, h } from "../lib/dom.js";
import { searchBox } from "../lib/form.js";
import { bytes, count, dateTime, number } from "../lib/format.js";
import { keepLoaded } from "../lib/live.js";
import { replaceQuery } from "../lib/page.js";
import { SITES, alarmsBadge, siteLink, stateBadge } from "../lib/sites.js";
import { pageOf, pagedTable } from "../lib/table.js";
import { card, code, emptyState, pageHeader } from "../lib/ui.js";
import { renderSite } from "./sites/detail.js";
import { centralProblems, revisionNumbers, revisionState } from "./sites/status.js";

/** @import { Site } from "../lib/sites.js" */

/** @param {Site} site */
function problemsOf(site) {
  const { problems = [], problemCount = 0 } = site.report ?? {};
  const more = problemCount - problems.length;
  const central = centralProblems(site).map(({ summary }) => summary);
  return [...central, ...problems, more > 0 && `and ${more} more`].filter(Boolean);
}

/** @param {Site} site */
function urgency(site) {
  if (site.state === "revoked") return -1;
  if (site.state === "silent") return 3;
  if (site.openAlarms > 0) return 2;
  const isStuck = site.revision && ["bad", "warning"].includes(revisionState(site.revision).tone);
  return isStuck || problemsOf(site).length > 0 ? 1 : 0;
}

/** @param {Site} site */
function revisionCell({ revision, report }) {
  if (!revision) return undefined;
  const { runs, target } = revisionNumbers(revision);
  return [
    h("div", null, "Runs ", runs),
    target && h("div", null, "Target ", target),
    Boolean(report?.revisions?.localEdits?.length) && h("small", { class: "detail" }, "Local edits"),
  ];
}

/** @type {import("../lib/table.js").Column<Site>[]} */
const COLUMNS = [
  { title: "Site", cell: ({ name }) => siteLink(name) },
  { title: "State", cell: (site) =>
    [stateBadge(site), site.state === "silent" && h("small", { class: "detail" }, `since ${dateTime(site.lastSeen)}`)] },
  { title: "Alarms", cell: ({ openAlarms }) => alarmsBadge(openAlarms) },
  { title: "Problems", cell: (site) => problemsOf(site).map((text) => h("div", null, text)) },
  { title: "Revision", cell: revisionCell },
  { title: "Version, set-up", cell: ({ report }) =>
    report && [report.version, h("small", { class: "detail" }, code(report.setupHash))] },
  { title: "Disk", kind: "number", cell: ({ report }) =>
    report?.diskPercent !== undefined && `${report.diskPercent}%` },
  { title: "Backlog", kind: "number", cell: ({ report }) => report && number(report.backlogMessages) },
  { title: "Stored here", kind: "number", cell: (site) =>
    [bytes(site.storedBytes), h("small", { class: "detail" }, `of ${bytes(site.maxBytes)}`)] },
];

/** @param {import("../lib/page.js").Page} page */
async function renderList({ root, query, signal }) {
  let search = query.get("search") ?? "";
  const total = h("span", { class: "muted" });
  const list = pagedTable({
    columns: COLUMNS,
    load: async (page) => {
      /** @type {{sites: Site[]}} */
      const { sites } = await get(SITES, {}, signal);
      const found = sites.filter(({ name }) => name.toLowerCase().includes(search.toLowerCase()));
      total.textContent = count(found.length, "site");
      return pageOf(found.sort((a, b) => urgency(b) - urgency(a)), page);
    },
    empty: () => search
      ? emptyState("search", "No site matches")
      : emptyState("entity", "No sites", "Add one with the command “tidegate site create NAME”."),
  });
  const box = searchBox("Find a site", (text) => {
    search = text;
    replaceQuery({ search });
    return list.refresh(1);
  }, search);
  await keepLoaded(list, signal);
  const description = "The gateways that send their data to this one, with their last reports.";
  fill(root, pageHeader("Sites", { description }),
    card({ class: "sites-list" }, h("div", { class: "card-header" }, box, total), list.element));
}

/** @param {import("../lib/page.js").Page} page */
export function render(page) {
  const [, name] = page.segments;
  return name ? renderSite(page, name) : renderList(page);
}
