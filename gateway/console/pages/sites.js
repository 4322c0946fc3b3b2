// The sites of a central gateway. Those that need attention come first.

import { get, path } from "../lib/api.js";
import { fill, h } from "../lib/dom.js";
import { bytes, capitalize, dateTime, number } from "../lib/format.js";
import { keepLoaded } from "../lib/live.js";
import { hasRole } from "../lib/session.js";
import { pageOf, pagedTable } from "../lib/table.js";
import { badge, card, code, emptyState, muted, pageHeader } from "../lib/ui.js";

/**
 * @typedef {object} Site
 * @property {string} name
 * @property {string} state
 * @property {string} [lastSeen]
 * @property {string} [refusal]
 * @property {boolean} isFilling
 * @property {boolean} hasConflict
 * @property {number} storedBytes
 * @property {number} maxBytes
 * @property {{version: string, setupHash?: string, problemCount: number, problems: string[], diskPercent?: number,
 *   backlogMessages: number}} [report]
 */

/** @type {Record<string, import("../lib/ui.js").Tone>} */
const TONES = { connected: "good", silent: "bad" };

/** @param {Site} site */
function problemsOf({ refusal, isFilling, hasConflict, report }) {
  const more = report ? report.problemCount - report.problems.length : 0;
  const quota = refusal ?? (isFilling && "Its share of this disk is nearly full");
  const conflict = hasConflict && "Several gateways use its key";
  return [conflict, quota, ...report?.problems ?? [], more > 0 && `and ${more} more`].filter(Boolean);
}

/** @param {Site} site */
function urgency(site) {
  if (site.state === "revoked") return -1;
  return site.state === "silent" ? 2 : Math.sign(problemsOf(site).length);
}

/** @type {import("../lib/table.js").Column<Site>[]} */
const COLUMNS = [
  { title: "Site", cell: ({ name }) =>
    (hasRole("INVENTORY_READ") ? h("a", { href: path`#/devices?search=${name}:device:` }, name) : name) },
  { title: "State", cell: ({ state, lastSeen }) =>
    [badge(capitalize(state), TONES[state]), state === "silent" && muted(`since ${dateTime(lastSeen)}`)] },
  { title: "Version", cell: ({ report }) => report?.version },
  { title: "Set-up", cell: ({ report }) => code(report?.setupHash) },
  { title: "Problems", cell: (site) => problemsOf(site).map((text) => h("div", null, text)) },
  { title: "Disk", kind: "number", cell: ({ report }) =>
    report?.diskPercent !== undefined && `${report.diskPercent}%` },
  { title: "Backlog", kind: "number", cell: ({ report }) => report && number(report.backlogMessages) },
  { title: "Stored here", kind: "number", cell: (site) => `${bytes(site.storedBytes)} of ${bytes(site.maxBytes)}` },
];

/** @param {import("../lib/page.js").Page} page */
export async function render({ root, signal }) {
  const list = pagedTable({
    columns: COLUMNS,
    load: async (page) => {
      /** @type {{sites: Site[]}} */
      const { sites } = await get("/tidegate/v1/sites", {}, signal);
      return pageOf(sites.sort((a, b) => urgency(b) - urgency(a)), page);
    },
    empty: () => emptyState("entity", "No sites", "Add one with the command “tidegate site create NAME”."),
  });
  await keepLoaded(list, signal);
  const description = "The gateways that send their data to this one, with their last reports.";
  fill(root, pageHeader("Sites", { description }), card({}, list.element));
}
