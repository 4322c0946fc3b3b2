// Subscriptions and their queues. Subscriptions with one name feed one queue, so the list has a row for each name.

import { get, path } from "../lib/api.js";
import { fill, h } from "../lib/dom.js";
import { searchBox } from "../lib/form.js";
import { count, duration, number, rate } from "../lib/format.js";
import { keepLoaded } from "../lib/live.js";
import { getLosses, lossesOf, lostBadge } from "../lib/losses.js";
import { replaceQuery } from "../lib/page.js";
import { quotaUse } from "../lib/queues.js";
import { SUBSCRIPTIONS, canManageDelivery, canReadTopics, getAll, queueOf, topicPath } from "../lib/resources.js";
import { siteFileButton } from "../lib/site-file.js";
import { pageFrom, pageOf, pageQuery, pagedTable } from "../lib/table.js";
import { badge, card, emptyState, linkButton, pageHeader, row } from "../lib/ui.js";
import { describeSelection, renderDetail } from "./subscriptions/detail.js";
import { renderForm } from "./subscriptions/form.js";

/** @import { Page } from "../lib/page.js" */

/** @param {Page} page */
export async function render(page) {
  const [section, id, rest] = page.segments;
  if (id === undefined) return renderList(page);
  if (section === "topics") return renderDetail(page, { persistence: id, name: rest ?? "" });
  if (id === "new" || rest === "edit") return renderForm(page, id === "new" ? null : id);
  const subscription = await get(SUBSCRIPTIONS + path`/${id}`, {}, page.signal);
  return renderDetail(page, queueOf(subscription), subscription);
}

/** @param {Page} page */
async function renderList({ root, query, signal }) {
  /** @type {Map<string, any[]>} */
  const byQueue = new Map();
  for (const subscription of await getAll(SUBSCRIPTIONS, signal)) {
    const group = byQueue.get(topicPath(subscription)) ?? [];
    group.push(subscription);
    byQueue.set(topicPath(subscription), group);
  }
  let name = query.get("name") ?? "";
  /** @type {import("../lib/losses.js").Loss[]} */
  let losses = [];
  const hasFigures = canReadTopics();
  const create = () =>
    canManageDelivery() && linkButton("New subscription", "#/subscriptions/new", { kind: "primary", icon: "plus" });

  /** @param {any} queue */
  function nameCell(queue) {
    const first = byQueue.get(topicPath(queue))?.[0];
    return row(
      h("a", { href: first ? path`#/subscriptions/${first.id}` : `#${topicPath(queue)}` },
        queue.subscription ?? queue.name),
      queue.persistence !== "persistent" && badge("In memory"),
      queue.figures?.heldMessages > 0 && badge(`${number(queue.figures.heldMessages)} held`, "warning"),
      lostBadge(lossesOf(losses, queue.name)),
      queue.figures?.consumers === 0 && badge("No consumers"));
  }

  /** @param {any} queue */
  function selectionCell(queue) {
    if (queue.output) return "An output's own queue";
    if (queue.name.includes(":")) return "NGSI-LD";
    const group = byQueue.get(topicPath(queue)) ?? [];
    if (group.length === 1) return describeSelection(group[0]);
    return count(queue.subscriptions ?? group.length, "subscription");
  }

  const list = pagedTable({
    columns: [
      { title: "Name", cell: nameCell },
      { title: "Selection", cell: selectionCell },
      hasFigures && { title: "Queue", cell: (queue) => h("span", { class: "nowrap" }, quotaUse(queue)) },
      hasFigures && { title: "Consumers", kind: "number", cell: ({ figures }) => number(figures.consumers) },
      hasFigures && { title: "Backlog", kind: "number", cell: ({ figures }) => number(figures.messages) },
      hasFigures && { title: "Oldest", kind: "number", cell: ({ figures }) => duration(figures.oldestAgeSeconds) },
      hasFigures && { title: "Incoming", kind: "number", cell: ({ figures }) => rate(figures.rateIn) },
    ],
    async load(page) {
      losses = await getLosses(signal);
      if (hasFigures) return pageFrom(await get("/tidegate/v1/topics", { ...pageQuery(page), name }, signal), "topics");
      const queues = [...byQueue.values()].map(([first]) => queueOf(first));
      return pageOf(queues.filter((queue) => queue.name.includes(name)), page);
    },
    empty: () => (name ? emptyState("search", "No name matches", "The search is case-sensitive.")
      : emptyState("filter", "No subscriptions yet",
        "Create one for a program that reads device data over MQTT or WebSocket. An output needs none.", create())),
  });
  await keepLoaded(list, signal);
  const search = searchBox("Search by name", (text) => {
    name = text;
    replaceQuery({ name });
    return list.refresh(1);
  }, name);
  const description =
    "A subscription selects device data, runs filters and transforms on it, and queues it for your own programs.";
  const actions = canManageDelivery() && [siteFileButton(signal), create()];
  fill(root, pageHeader(canManageDelivery() ? "Subscriptions" : "Queues", { description, actions }),
    card({ class: "subscriptions-list" }, search, list.element));
}
