// Topics: the list, and what waits for whom in one topic.

import { get, path } from "../lib/api.js";
import { CONSUMER_COLUMNS, noConsumers, withOutputs } from "../lib/consumers.js";
import { deleteButton } from "../lib/delete-button.js";
import { deviceName } from "../lib/devices.js";
import { fill, h } from "../lib/dom.js";
import { searchBox } from "../lib/form.js";
import { bytes, count, duration, number, rate } from "../lib/format.js";
import { REFRESH_MS, every, keepLoaded } from "../lib/live.js";
import { replaceQuery } from "../lib/page.js";
import { NEARLY_FULL, SUBSCRIPTIONS, canManageDelivery, getOutputsOf, topicPath } from "../lib/resources.js";
import { currentLogin, hasRole } from "../lib/session.js";
import { pageFrom, pageOf, pageQuery, pagedTable } from "../lib/table.js";
import { badge, button, card, emptyState, linkButton, meter, notice, pageHeader, stat } from "../lib/ui.js";
import { showWaitingMessages, watchCard } from "./topics/messages.js";
import { settingsCard } from "./topics/settings.js";

/** @import { Page } from "../lib/page.js" */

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
  return [meter(usedShare(topic), usedShare(topic) < NEARLY_FULL ? "info" : "bad"),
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
  await keepLoaded(list, signal);
  const search = searchBox("Search topics", (text) => {
    name = text;
    replaceQuery({ name });
    return list.refresh(1);
  }, name);
  const description = "A topic keeps each message until all of its consumers have acknowledged it.";
  fill(root, pageHeader("Topics", { description }), card({ class: "topics-list" }, search, list.element));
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
    canRemove && !consumer.push && deleteButton({
      verb: ["Remove", "Removed"],
      what: `the consumer ${consumer.name}`,
      consequence: `It loses its backlog of ${count(consumer.messages, "message")}. ` +
        "A client that later connects under this name gets only new messages.",
      target: path`/service/messaging-management/tenants/${currentLogin()?.tenant ?? ""}/namespaces/relnotif` +
        path`/topics/${key.name}/types/${key.persistence}/subscribers/${consumer.name}`,
      onDeleted: consumers.refresh,
      inRow: true,
    }),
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
    h("a", { href: path`#/subscriptions/${id}` }, context === "mo" ? deviceName(source) : "all devices")]);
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
