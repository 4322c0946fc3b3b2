// Topics: the list, and what waits for whom in one topic.

import { get, path, request } from "../lib/api.js";
import { fill, h, isolate } from "../lib/dom.js";
import { searchBox } from "../lib/form.js";
import { bytes, count, duration, number, rate } from "../lib/format.js";
import { every } from "../lib/live.js";
import { replaceQuery } from "../lib/page.js";
import { currentLogin, hasRole } from "../lib/session.js";
import { pageFrom, pageOf, pageQuery, pagedTable } from "../lib/table.js";
import {
  badge, button, card, confirmAction, emptyState, linkButton, notice, pageHeader, stat, toast,
} from "../lib/ui.js";
import { CONSUMER_COLUMNS, noConsumers, withOutputs } from "./delivery/consumers.js";
import { SUBSCRIPTIONS, canManageDelivery, getOutputsOf, topicPath } from "./delivery/requests.js";
import { showWaitingMessages, watchCard } from "./topics/messages.js";
import { settingsCard } from "./topics/settings.js";

/** @import { Page } from "../lib/page.js" */

const REFRESH_MS = 3000;
const NEARLY_FULL = 0.8;

/** @param {Page} page */
export async function render(page) {
  const [, persistence, name] = page.segments;
  return persistence === undefined ? renderList(page) : renderDetail(page, { persistence, name: name ?? "" });
}

/** @param {any} topic */
function usedShare({ persistence, figures, policy }) {
  return persistence === "persistent" ? Math.min(figures.bytes / policy.quotaBytes, 1) : 0;
}

/** @param {any} topic */
function quotaUse(topic) {
  if (topic.persistence !== "persistent") return `${bytes(topic.figures.bytes)} in memory`;
  const bar = h("span", { class: usedShare(topic) < NEARLY_FULL ? "info" : "bad" });
  bar.style.width = `${Math.ceil(usedShare(topic) * 100)}%`;
  return [h("span", { class: "topics-quota" }, bar),
    `${bytes(topic.figures.bytes)} of ${bytes(topic.policy.quotaBytes)}`];
}

/** @param {Page} page */
async function renderList({ root, query, signal }) {
  let name = query.get("name") ?? "";
  const list = pagedTable({
    columns: [
      {
        title: "Topic",
        cell: (topic) => h("div", { class: "row" },
          h("a", { href: `#${topicPath(topic)}` }, topic.name),
          topic.figures.heldMessages > 0 && badge(`${number(topic.figures.heldMessages)} held`, "warning"),
          topic.figures.consumers === 0 && badge("No consumers")),
      },
      { title: "Quota", cell: quotaUse },
      { title: "Consumers", kind: "number", cell: ({ figures }) => number(figures.consumers) },
      { title: "Backlog", kind: "number", cell: ({ figures }) => number(figures.messages) },
      { title: "Oldest", kind: "number", cell: ({ figures }) => duration(figures.oldestAgeSeconds) },
      { title: "Incoming", kind: "number", cell: ({ figures }) => rate(figures.rateIn) },
    ],
    load: async (page) => pageFrom(await get("/tidegate/v1/topics", { ...pageQuery(page), name }, signal), "topics"),
    empty: () => (name ? emptyState("search", "No topic matches", "The search is case-sensitive.")
      : emptyState("topic", "No topics yet", "Each subscription feeds a topic of the same name.",
        canManageDelivery() &&
          linkButton("New subscription", "#/subscriptions/new", { kind: "primary", icon: "plus" }))),
  });
  await list.refresh();
  every(REFRESH_MS, signal, list.refresh);
  const search = searchBox("Search topics", (text) => {
    name = text;
    replaceQuery({ name });
    return list.refresh(1);
  }, name);
  const description = "A topic keeps each message until all of its consumers have acknowledged it.";
  fill(root, pageHeader("Topics", { description }), card({}, search, list.element));
}

/** @param {any} topic */
function problems(topic) {
  const whenFull = topic.policy.onFull === "reject" ? "it refuses new messages" : "consumers lose messages";
  return [
    usedShare(topic) >= NEARLY_FULL && notice("bad",
      `The quota is nearly used up. When the topic is full, ${whenFull}. `,
      "Start or remove the consumer that is furthest behind, or raise the quota."),
    topic.subscriptions === 0 && !topic.name.includes(":") &&
      notice("warning", "No subscription feeds this topic, so it gets no new messages."),
    topic.held.map((/** @type {any} */ { subscription, messages, oldestAgeSeconds }) => notice("warning",
      `Held for up to ${duration(oldestAgeSeconds)}: ${count(messages, "message")} that the plugins of `,
      h("a", { href: path`#/subscriptions/${subscription}` }, `subscription ${subscription}`),
      " have failed on or not yet processed. No consumer gets them until then.")),
  ];
}

/** @param {any} topic */
function statistics(topic) {
  const { figures } = topic;
  const expiry = figures.expiresInSeconds;
  return h("div", { class: "stats" },
    stat("Backlog", number(figures.messages), { detail: quotaUse(topic) }),
    stat("Oldest message", duration(figures.oldestAgeSeconds), {
      detail: expiry !== undefined && `Expires in ${duration(expiry)}`,
    }),
    stat("Incoming", rate(figures.rateIn)),
    stat("Delivered", rate(figures.rateOut)));
}

/**
 * @param {any} topic
 * @param {any} consumer
 */
async function removeConsumer({ name, persistence }, consumer) {
  const consequence = [isolate(consumer.name), ` loses its backlog of ${count(consumer.messages, "message")}. ` +
    "A client that later connects under this name gets only new messages."];
  if (!(await confirmAction("Remove this consumer?", consequence, "Remove"))) return;
  const tenant = currentLogin()?.tenant ?? "";
  await request("DELETE", path`/service/messaging-management/tenants/${tenant}/namespaces/relnotif` +
    path`/topics/${name}/types/${persistence}/subscribers/${consumer.name}`);
  toast("The consumer was removed.");
}

/**
 * @param {Page} page
 * @param {{persistence: string, name: string}} key
 */
async function renderDetail(page, key) {
  const { root, signal } = page;
  const canReadMessages = hasRole("NOTIFICATION_2_ADMIN", "TIDEGATE_NOTIFICATION_READ");
  const canRemove = hasRole("NOTIFICATION_2_ADMIN", "TENANT_MANAGEMENT_ADMIN");
  const summary = h("div", { class: "stack" });
  /** @type {any} */
  let topic;
  const actions = (/** @type {any} */ consumer) => [
    canReadMessages && consumer.messages > 0 && button("Show messages", () =>
      showWaitingMessages(key, consumer, signal), { small: true, label: `Show messages for ${consumer.name}` }),
    // An output is deleted on its own page, which says what else is lost.
    canRemove && !consumer.push && button("Remove", async () => {
      await removeConsumer(key, consumer);
      await consumers.refresh();
    }, { small: true, kind: "danger", label: `Remove ${consumer.name}` }),
  ];
  /** @type {ReturnType<typeof pagedTable>} */
  const consumers = pagedTable({
    columns: [
      ...CONSUMER_COLUMNS,
      (canReadMessages || canRemove) && { title: "Actions", kind: "actions", cell: actions },
    ],
    load: async (pageNumber) => {
      const [latest, outputs] =
        await Promise.all([get(`/tidegate/v1${topicPath(key)}`, {}, signal), getOutputsOf(key, signal)]);
      topic = latest;
      fill(summary, ...problems(topic), statistics(topic));
      return pageOf(withOutputs(topic, outputs), pageNumber);
    },
    empty: () => noConsumers(key),
  });
  const [feeding] = await Promise.all([
    canManageDelivery() && get(SUBSCRIPTIONS, { subscription: key.name }, signal),
    consumers.refresh(),
  ]);
  every(REFRESH_MS, signal, consumers.refresh);

  /** @type {any[]} */
  const subscriptions = (feeding?.subscriptions ?? []).filter((/** @type {any} */ item) =>
    topicPath(item) === topicPath(key));
  const links = subscriptions.map(({ id, context, source }, index) => [index === 0 ? ": " : ", ",
    h("a", { href: path`#/subscriptions/${id}` }, context === "mo" ? source.name ?? source.id : "all devices")]);
  fill(root,
    pageHeader(key.name, {
      parent: ["Topics", "#/topics"],
      status: key.persistence !== "persistent" && badge("In memory"),
      description: [`Fed by ${count(topic.subscriptions, "subscription")}`, ...links,
        links.length > 0 && links.length < topic.subscriptions && ", …"],
    }),
    summary,
    card({ title: "Consumers" }, consumers.element),
    canReadMessages && watchCard(key, signal),
    key.persistence === "persistent" && settingsCard(topic, page));
}
