// The system's page: whether the gateway is healthy, and how messages flow through it.

import { get } from "../lib/api.js";
import { fill, h } from "../lib/dom.js";
import { count, duration, number, rate, shortNumber } from "../lib/format.js";
import { link } from "../lib/links.js";
import { every, follow } from "../lib/live.js";
import { patch } from "../lib/patch.js";
import { refusedLoginsCard } from "../lib/refused-logins.js";
import { hasRole } from "../lib/session.js";
import { card, emptyState, notice, pageHeader, stat } from "../lib/ui.js";
import { createCharts } from "./overview/charts.js";
import { createDiagram, queuesAddress } from "./overview/diagram.js";
import { checksCard, healthBadge, problemsCard, statusProblems } from "./overview/health.js";
import { lossesCard } from "./overview/losses.js";
import { alarmsCard, diskCard } from "./overview/totals.js";

/** @import { Page } from "../lib/page.js" */
/** @import { Overview } from "./overview/types.js" */

const HISTORY_PATH = "/tidegate/v1/overview/history";
const HISTORY_MS = 10_000;
const METRICS_ROLES = ["TIDEGATE_METRICS_READ", "TIDEGATE_OPERATOR"];

/** @param {Overview} overview */
function tiles({ mqtt, traffic, backlog, devices, alarms, topics }) {
  const total = (/** @type {{count: number}} */ counter) => ({ detail: `${shortNumber(counter.count)} since startup` });
  const stored = traffic?.stored ?? traffic?.decoded;
  const open = alarms ? alarms.critical + alarms.major + alarms.minor + alarms.warning : 0;
  const urgent = alarms ? alarms.critical + alarms.major : 0;
  /** @type {[address: string, tile: HTMLElement | undefined][]} */
  const all = [
    ["#/explorer", mqtt && stat("MQTT messages", rate(mqtt.rate), { detail: count(mqtt.clients, "client") })],
    ["#/devices", stored && stat(traffic?.stored ? "Stored" : "Decoded", rate(stored.rate), total(stored))],
    ["#/outputs", traffic && stat("Delivered", rate(traffic.acknowledged.rate), total(traffic.acknowledged))],
    [queuesAddress(topics), traffic && stat("Backlog", number(backlog), { detail: "messages waiting" })],
    ["#/devices", devices === undefined ? undefined : stat("Devices", number(devices), { detail: "in total" })],
    ["#/alarms", alarms && stat("Open alarms", number(open), {
      detail: `${urgent > 0 ? number(urgent) : "none"} critical or major`,
      tone: urgent > 0 ? "bad" : "neutral",
    })],
  ];
  const shown = all.flatMap(([address, tile]) => (tile ? [link(address, { class: "overview-tile" }, tile)] : []));
  return shown.length > 0 && h("div", { class: "stats" }, shown);
}

/** @param {Page} page */
export async function render(page) {
  const loadHistory = () => get(HISTORY_PATH, {}, page.signal);
  const readsStatistics = hasRole("TENANT_STATISTICS_READ", ...METRICS_ROLES);
  /** @type {[Overview, any]} */
  const [first, history] =
    await Promise.all([get("/tidegate/v1/overview", {}, page.signal), readsStatistics && loadHistory()]);

  const [status, description] = [h("span", { role: "status" }), h("span")];
  const [warning, problems, figures, details] = [1, 2, 3, 4].map(() => h("div", { class: "overview-part" }));
  const diagram = (first.inputs || first.topics) && createDiagram(page.signal);
  const charts = history ? createCharts(history) : undefined;
  fill(page.root,
    pageHeader("System", { status, description }),
    warning, problems, figures, diagram?.element, charts?.element, details,
    Object.keys(first).length === 1 && card({}, emptyState("user", "Your roles allow no part of this page",
      "An administrator can grant ROLE_TENANT_STATISTICS_READ, which shows the health and the traffic.")));

  /** @param {Overview} overview */
  function update(overview) {
    const { health, version, uptimeSeconds, disk, alarms, losses } = overview;
    patch(status, health && healthBadge(health));
    patch(description, version && `Tidegate ${version}, running for ${duration(uptimeSeconds)}`);
    patch(warning);
    patch(problems, problemsCard(statusProblems(overview)));
    patch(figures, tiles(overview));
    const seesAllLosses = hasRole(...METRICS_ROLES);
    const cards = [losses && lossesCard(losses, seesAllLosses), alarms && alarmsCard(alarms), disk && diskCard(disk)];
    patch(details, health && refusedLoginsCard(health.refusedLogins),
      cards.some(Boolean) && h("div", { class: "overview-cards" }, cards), health && checksCard(health));
    diagram?.update(overview);
    charts?.update(overview);
  }

  update(first);
  follow({ overview: true }, page.signal, (line) => line.type === "overview" && update(line.overview),
    (error) => patch(warning, notice("warning", `This page is not being updated. ${error.message}`)));
  if (charts) every(HISTORY_MS, page.signal, async () => charts.setHistory(await loadHistory()));
}
