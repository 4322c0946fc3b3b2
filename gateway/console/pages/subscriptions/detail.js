// The page of a subscription and its queue. It shows either alone if the other is missing or the roles hide it.

import { get, path, request } from "../../lib/api.js";
import {
  ON_FULL, catchingUpNotice, consumerState, stateBadge, waitingMessages, withOutputs,
} from "../../lib/consumers.js";
import { deleteButton } from "../../lib/delete-button.js";
import { STATES_LABEL, devicesOf } from "../../lib/devices.js";
import { fill, h } from "../../lib/dom.js";
import { field, fields, formDialog, input, select } from "../../lib/form.js";
import { HOUR_SECONDS, MIB, count, duration, number, rate } from "../../lib/format.js";
import { link } from "../../lib/links.js";
import { keepLoaded } from "../../lib/live.js";
import { getLosses, lossNotices, lossesOf, lostBadge } from "../../lib/losses.js";
import { navigate } from "../../lib/page.js";
import { ON_FAULT, stepsOf } from "../../lib/plugins.js";
import {
  nearlyFullNotice, pluginCards, quotaText, quotaUse, showWaitingMessages, timeToLiveText, watchCard,
} from "../../lib/queues.js";
import { showReplay } from "../../lib/replay.js";
import {
  SUBSCRIPTIONS, canManageDelivery, consumerUrl, getAll, getOutputsOf, getTopicOf, newOutputAddress, topicPath,
} from "../../lib/resources.js";
import { currentLogin, hasRole } from "../../lib/session.js";
import { pageOf, pagedTable } from "../../lib/table.js";
import {
  badge, button, card, code, emptyState, facts, linkButton, muted, notice, pageHeader, row, stat, timeAgo, toast,
} from "../../lib/ui.js";
import { deadLetterCards, skipButton } from "./dead-letters.js";

/** @import { Page } from "../../lib/page.js" */

/** @type {import("../../lib/table.js").Column<any>[]} */
const CONSUMER_COLUMNS = [
  {
    title: "Consumer",
    cell: ({ name, output }) =>
      (output ? h("a", { href: path`#/outputs/${output.id}` }, name) : h("strong", null, name)),
  },
  {
    title: "State",
    cell: (consumer) => row(stateBadge(consumerState(consumer)), deadLetterBadge(consumer), lostBadge(consumer.losses)),
  },
  { title: "Waiting", kind: "number", cell: (consumer) => number(waitingMessages(consumer)) },
  { title: "Oldest", kind: "number", cell: ({ oldestAgeSeconds }) => duration(oldestAgeSeconds) },
  { title: "Last delivery", kind: "number", cell: ({ lastAcknowledged }) => timeAgo(lastAcknowledged) },
];

/** @param {any} consumer */
function deadLetterBadge({ deadLetters, output }) {
  const total = output ? output.deadLetters?.count : deadLetters;
  return total > 0 && badge(count(total, "dead letter"), "warning");
}

/** @param {{persistence: string, name: string, figures?: any}} item */
function noConsumers(item) {
  const isReadable = !item.name.includes(":");
  const text = [
    item.figures?.awaitsFirstConsumer
      ? "The queue keeps its messages for its first consumer: an output, or a WebSocket or MQTT client."
      : "This queue keeps messages only while it has a consumer: an output, or a WebSocket or MQTT client.",
    isReadable && [" Your program can subscribe to the MQTT topic ", code(`notification2/${item.name}/message`), "."],
  ];
  const add = canManageDelivery() && linkButton("Add an output", newOutputAddress(item), { kind: "primary" });
  return emptyState("output", "No consumers", text, add);
}

/** @param {any} subscription */
function dataOf({ context, subscriptionFilter, tidegate }) {
  const everything = context === "mo" ? "everything" : "everything but measurements";
  const kinds = (subscriptionFilter?.apis ?? ["*"]).join(", ").replace("*", everything);
  return tidegate?.includeStates ? `${kinds}, ${STATES_LABEL.toLowerCase()}` : kinds;
}

/** @param {any} subscription */
export function describeSelection(subscription) {
  const plugins = stepsOf(subscription).map(({ use }) => use.plugin);
  const steps = [subscription.subscriptionFilter?.typeFilter, ...plugins].filter(Boolean);
  return [devicesOf(subscription), h("small", { class: "detail" }, [dataOf(subscription), ...steps].join(" → "))];
}

/**
 * Links to the NGSI-LD subscription whose own queue this is, if there is one.
 * @param {any} topic
 */
function ownerLink({ subscription }) {
  return subscription && link(path`#/entities/subscriptions/${subscription}`, null, subscription);
}

/**
 * @param {any} topic
 * @param {string} [shownId] The subscription whose held messages the page lists.
 */
function problems(topic, shownId) {
  return [
    nearlyFullNotice(topic, "Start or remove the consumer that is furthest behind, or raise the quota."),
    topic.unfed && notice("warning", "No subscription feeds this queue, so it gets no new messages."),
    topic.held.map((/** @type {any} */ { subscription, messages, oldestAgeSeconds }) =>
      subscription !== shownId && notice("warning",
        `Held for up to ${duration(oldestAgeSeconds)}: ${count(messages, "message")} that the plugins of `,
        topic.output ?? ownerLink(topic) ??
          link(path`#/subscriptions/${subscription}`, null, `subscription ${subscription}`),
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
 * @param {Page} page
 */
async function editSettings(topic, page) {
  const target = `/tidegate/v1${topicPath(topic)}`;
  const read = async () => (await get(target, {}, page.signal)).settings;
  const settings = await read();
  const amount = (/** @type {string} */ name, /** @type {number} */ unit) =>
    input(name, settings[name] && settings[name] / unit,
      { type: "number", min: 0, step: "any", placeholder: "Default" });
  const scaled = (/** @type {string} */ text, /** @type {number} */ unit) =>
    text === "" ? null : Math.round(Number(text) * unit);
  formDialog("Queue settings", {
    submitText: "Save",
    draftName: `topic:${topic.name}`,
    original: { opened: settings, read },
    async submit({ quotaBytes, ttlSeconds, onFull, gapMessages }, close) {
      const json = {
        quotaBytes: scaled(quotaBytes, MIB),
        ttlSeconds: scaled(ttlSeconds, HOUR_SECONDS),
        onFull: onFull || null,
        gapMessages: JSON.parse(gapMessages || "null"),
      };
      await request("PUT", target, { json });
      close();
      toast("Saved the settings.");
      await page.reload();
    },
  },
  fields(
    field("Quota in MiB", amount("quotaBytes", MIB), "A queue never exceeds its share of the store."),
    field("Time to live in hours", amount("ttlSeconds", HOUR_SECONDS),
      "Older messages are deleted, even if they still wait.")),
  field("When full", select("onFull", [["", "Default"], ...Object.entries(ON_FULL)], settings.onFull)),
  field("Gap messages",
    select("gapMessages", [["", "Default"], ["true", "On"], ["false", "Off"]], `${settings.gapMessages}`),
    "A gap message tells a consumer how many messages it has lost."));
}

/**
 * @param {any} topic
 * @param {Page} page
 */
function settingsCard(topic, page) {
  const { policy } = topic;
  const actions = hasRole("TIDEGATE_OPERATOR") && !topic.output &&
    button("Edit settings", () => editSettings(topic, page), { small: true });
  return card({ title: "Queue", actions }, facts([
    ["Quota", quotaText(policy.quotaBytes)],
    ["Time to live", timeToLiveText(policy.ttlSeconds)],
    ["When full", ON_FULL[policy.onFull]],
    ["Gap messages", policy.gapMessages ? "On: consumers learn how many messages they have lost"
      : "Off, unless a subscription turns them on"],
  ]));
}

/** @param {any} subscription */
function subscriptionActions({ id, subscription: name }) {
  return [
    linkButton("Trace a message", path`#/trace?subscription=${id}`, { icon: "trace" }),
    linkButton("Edit", path`#/subscriptions/${id}/edit`),
    deleteButton({
      what: `the subscription ${name}`,
      consequence: "It stops forwarding, and its held messages are deleted. The queue's consumers and outputs " +
        "stay, and still get the messages that wait for them.",
      target: SUBSCRIPTIONS + path`/${id}`,
      onDeleted: () => navigate("#/subscriptions"),
    }),
  ];
}

/**
 * @param {any} subscription
 * @param {string} onFault The effective value.
 */
function selectionCard(subscription, onFault) {
  return card({ title: "Selection" }, facts([
    ["Devices", devicesOf(subscription)],
    ["Data", dataOf(subscription)],
    ["Types", subscription.subscriptionFilter?.typeFilter],
    ["Fragments", subscription.fragmentsToCopy?.join(", ")],
    ["If a plugin fails", ON_FAULT[onFault]],
  ]));
}

/** @param {any[]} subscriptions */
async function siblingsCard(subscriptions) {
  const list = pagedTable({
    columns: [
      { title: "ID", cell: ({ id }) => h("a", { href: path`#/subscriptions/${id}` }, `Subscription ${id}`) },
      { title: "Selection", cell: describeSelection },
    ],
    load: (page) => pageOf(subscriptions, page),
    empty: () => null,
  });
  await list.refresh();
  return card({ title: "Other subscriptions that feed this queue" }, list.element);
}

/**
 * @param {Page} page
 * @param {{persistence: string, name: string}} key
 * @param {any} [chosen] The subscription to show, if not the queue's first.
 */
export async function renderDetail(page, key, chosen) {
  const { root, signal } = page;
  const owner = !chosen && (await getOutputsOf(key, signal)).find(({ ownsQueue }) => ownsQueue);
  if (owner) return location.replace(path`#/outputs/${owner.id}`);
  const namesakes = await getAll(SUBSCRIPTIONS, signal, { subscription: key.name });
  const feeding = namesakes.filter((item) => topicPath(item) === topicPath(key));
  const subscription = chosen ?? feeding[0];
  const siblings = feeding.filter(({ id }) => id !== subscription.id);
  const canReadMessages = hasRole("NOTIFICATION_2_ADMIN", "TIDEGATE_NOTIFICATION_READ");
  const canRemove = hasRole("NOTIFICATION_2_ADMIN", "TENANT_MANAGEMENT_ADMIN");
  const canReplay = canManageDelivery() && subscription && key.persistence === "persistent";
  const summary = h("div", { class: "stack" });
  /** @type {any} */
  let topic;
  const deadLetters = deadLetterCards(key, signal, () => consumers.refresh());
  // The gateway itself consumes the queues whose names have a colon.
  const isClient = (/** @type {any} */ { push, output }) => !push && !output && !key.name.includes(":");
  const actions = (/** @type {any} */ consumer) => [
    canReadMessages && consumer.messages > 0 && button("Show messages", () =>
      showWaitingMessages(key, consumer, signal), { small: true, label: `Show messages for ${consumer.name}` }),
    isClient(consumer) && skipButton(key, consumer, signal, consumers.refresh),
    canReplay && isClient(consumer) && button("Replay history", () =>
      showReplay(consumerUrl(key, consumer.name), consumer.name, signal),
    { small: true, label: `Replay history to ${consumer.name}` }),
    // An output is deleted on its own page, which says what else is lost.
    canRemove && isClient(consumer) && deleteButton({
      verb: ["Remove", "Removed"],
      what: `the consumer ${consumer.name}`,
      consequence: `It loses its backlog of ${count(waitingMessages(consumer) ?? 0, "message")}` +
        (consumer.deadLetters ? ` and ${count(consumer.deadLetters, "dead letter")}. ` : ". ") +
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
      const [latest, outputs, losses] =
        await Promise.all([getTopicOf(key, signal), getOutputsOf(key, signal), getLosses(signal)]);
      topic = latest;
      const rows = withOutputs(topic, outputs).map((consumer) =>
        ({ ...consumer, losses: lossesOf(losses, key.name, consumer.name) }));
      fill(summary,
        lossNotices(lossesOf(losses, key.name), consumers.refresh),
        rows.map(({ name, catchingUp, output }) => catchingUpNotice(name, catchingUp ?? output?.catchingUp)),
        ...(topic ? [...problems(topic, subscription?.id), statistics(topic)] : []));
      summary.hidden = !summary.hasChildNodes();
      const shown = pageOf(rows, pageNumber);
      await deadLetters.update(shown.rows);
      return shown;
    },
    empty: () => (topic ? noConsumers(key) : muted("No outputs.")),
  });
  await keepLoaded(consumers, signal);
  const plugins = subscription && await pluginCards(subscription, signal);

  const add = canManageDelivery() && linkButton("New output", newOutputAddress(key), { icon: "plus", small: true });
  fill(root,
    pageHeader(topic?.subscription ?? key.name, {
      parent: canManageDelivery() ? ["Subscriptions", "#/subscriptions"] : ["Queues", "#/topics"],
      status: key.persistence !== "persistent" && badge("In memory"),
      actions: subscription && subscriptionActions(subscription),
    }),
    summary,
    plugins?.held,
    h("div", { class: "columns" },
      subscription && selectionCard(subscription, plugins.onFault),
      topic?.persistence === "persistent" && settingsCard(topic, page)),
    plugins?.usage,
    siblings.length > 0 && await siblingsCard(siblings),
    card({ title: "Consumers and outputs", actions: add, class: "queue-consumers" }, consumers.element),
    deadLetters.element,
    canReadMessages && watchCard(key, signal));
}
