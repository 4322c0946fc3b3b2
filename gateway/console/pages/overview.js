// The overview: whether the gateway is healthy, and how messages flow through it.

import { get } from "../lib/api.js";
import { fill, h } from "../lib/dom.js";
import { count, duration, number, rate, shortNumber } from "../lib/format.js";
import { link } from "../lib/links.js";
import { REFRESH_MS, every, follow } from "../lib/live.js";
import { patch } from "../lib/patch.js";
import { DEVICES } from "../lib/resources.js";
import { hasRole } from "../lib/session.js";
import { card, emptyState, notice, pageHeader, stat } from "../lib/ui.js";
import { createCharts } from "./overview/charts.js";
import { createDiagram, queuesAddress } from "./overview/diagram.js";
import { createGuide } from "./overview/guide.js";
import { checksCard, healthBadge, problemsCard } from "./overview/health.js";
import { refusedLoginsCard } from "./overview/logins.js";
import { lossesCard } from "./overview/losses.js";
import { alarmsCard, diskCard, valuesCard } from "./overview/totals.js";

/** @import { Page } from "../lib/page.js" */
/** @import { Overview } from "./overview/types.js" */

const HISTORY_PATH = "/tidegate/v1/overview/history";
const HISTORY_MS = 10_000;
const SHOWN_DEVICES = 6;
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
  const [warning, problems, figures, values, details] =
    [1, 2, 3, 4, 5].map(() => h("div", { class: "overview-part" }));
  const guide = createGuide(first);
  const diagram = (first.inputs || first.topics) && createDiagram(page.signal);
  const charts = history ? createCharts(history) : undefined;
  fill(page.root,
    pageHeader("Overview", { status, description }),
    warning, problems, guide?.element, figures, diagram?.element, values, charts?.element, details,
    Object.keys(first).length === 1 && card({}, emptyState("user", "Your roles allow no part of the overview",
      "An administrator can grant ROLE_TENANT_STATISTICS_READ, which shows the health and the traffic.")));

  /** @param {Overview} overview */
  function update(overview) {
    const { health, version, uptimeSeconds, disk, alarms, losses } = overview;
    patch(status, health && healthBadge(health));
    patch(description, version && `Tidegate ${version}, running for ${duration(uptimeSeconds)}`);
    patch(warning);
    patch(problems, health && problemsCard(health, overview));
    patch(figures, tiles(overview));
    const seesAllLosses = hasRole(...METRICS_ROLES);
    const cards = [losses && lossesCard(losses, seesAllLosses), alarms && alarmsCard(alarms), disk && diskCard(disk)];
    patch(details, health && refusedLoginsCard(health.refusedLogins),
      cards.some(Boolean) && h("div", { class: "overview-cards" }, cards), health && checksCard(health));
    guide?.update(overview);
    diagram?.update(overview);
    charts?.update(overview);
  }

  update(first);
  follow({ overview: true }, page.signal, (line) => line.type === "overview" && update(line.overview),
    (error) => patch(warning, notice("warning", `This page is not being updated. ${error.message}`)));
  if (charts) every(HISTORY_MS, page.signal, async () => charts.setHistory(await loadHistory()));
  if (hasRole("INVENTORY_READ") && hasRole("MEASUREMENT_READ")) {
    const refresh = async () =>
      patch(values, valuesCard((await get(DEVICES, { pageSize: SHOWN_DEVICES }, page.signal)).devices));
    // A failure must not hide the gateway's health, and the next refresh tries again.
    refresh().catch(() => {});
    every(REFRESH_MS, page.signal, refresh);
  }
}
