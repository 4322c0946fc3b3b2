// Outputs: the list, and the state of one output.

import { get, path, request } from "../lib/api.js";
import { ON_FULL, catchingUpNotice, outputState, stateBadge, waitingMessages } from "../lib/consumers.js";
import { deleteButton } from "../lib/delete-button.js";
import { OUTPUT_DATA, STATES_LABEL } from "../lib/devices.js";
import { fill, h, isolate } from "../lib/dom.js";
import { bytes, count, duration, number, rate } from "../lib/format.js";
import { deadLetterCard } from "../lib/held-messages.js";
import { link } from "../lib/links.js";
import { REFRESH_MS, every, keepLoaded } from "../lib/live.js";
import { getLosses, lossNotices, lossesOf, lostBadge } from "../lib/losses.js";
import { navigate } from "../lib/page.js";
import { describeUse, stepsOf } from "../lib/plugins.js";
import {
  nearlyFullNotice, pluginCards, quotaText, quotaUse, showWaitingMessages, timeToLiveText, watchCard,
} from "../lib/queues.js";
import { showReplay } from "../lib/replay.js";
import { OUTPUTS, canChange, canReadTopics, getTopicOf, queueOf, topicPath } from "../lib/resources.js";
import { hasRole } from "../lib/session.js";
import { siteFileButton } from "../lib/site-file.js";
import { pageFrom, pageQuery, pagedTable } from "../lib/table.js";
import {
  badge, button, card, emptyState, facts, linkButton, notice, pageHeader, problemText, row, stat, timeAgo,
} from "../lib/ui.js";
import { renderEdit, renderNew } from "./outputs/form.js";
import { FIELDS, KINDS, OWN_QUEUE_FIELDS, kindOf, pairsAsText, valueOf } from "./outputs/kinds.js";

/** @import { Page } from "../lib/page.js" */

/** @param {Page} page */
export async function render(page) {
  const [, id, action] = page.segments;
  if (id === undefined) return renderList(page);
  if (id === "new") return renderNew(page);
  return action === "edit" ? renderEdit(page, id) : renderDetail(page, id);
}

/**
 * Adds to each output its `losses`. If the user may read queues, it also adds its `topic`, and its `consumer`, which has
 * the backlog.
 * @param {any[]} outputs
 * @param {AbortSignal} signal
 */
async function withConsumers(outputs, signal) {
  const byTopic = new Map(outputs.map((output) => [topicPath(output), output]));
  const topics = new Map([...byTopic].map(([key, output]) => [key, getTopicOf(output, signal)]));
  const losses = await getLosses(signal);
  return Promise.all(outputs.map(async (output) => {
    const topic = await topics.get(topicPath(output));
    const consumer = topic?.consumers.find((/** @type {any} */ { name }) => name === output.subscriber);
    // An output on a subscription lacks what that subscription holds.
    const heldMessages = output.heldMessages ?? topic?.figures.heldMessages;
    return { ...output, topic, consumer, heldMessages, losses: lossesOf(losses, output.subscription, output.subscriber) };
  }));
}

/** @param {any} output */
function heldText({ heldMessages }) {
  return heldMessages > 0 ? `${count(heldMessages, "message")} held` : undefined;
}

const OWN_BROKER = "This gateway's broker";

/** @param {any} output */
function hasQueue({ push }) {
  return !KINDS[kindOf(push)].hasNoQueue;
}

/**
 * The facts of an output to Home Assistant.
 * @param {any} push
 */
function announcementCard(push) {
  const { uri = OWN_BROKER, devices, setValues } = push;
  return card({ title: "Home Assistant" }, facts([
    ...factsOf(FIELDS, { ...push, uri }),
    ["Devices", devices?.join(", ") ?? "All that do not announce themselves"],
    ["May set", setValues === true ? "All of them" : (setValues || []).join(", ") || "Nothing"],
  ]));
}

/** @param {any} output */
function dataOf(output) {
  if (!hasQueue(output)) return "Current values";
  if (!output.ownsQueue) return ["Subscription ", link(`#${topicPath(output)}`, null, output.subscription)];
  const kinds = output.apis.map((/** @type {string} */ api) => OUTPUT_DATA[api]);
  return (output.includeStates ? [...kinds, STATES_LABEL] : kinds).join(", ");
}

/**
 * @param {import("./outputs/kinds.js").Field[]} fields
 * @param {any} object
 * @returns {[string, string][]}
 */
function factsOf(fields, object) {
  return fields.filter(({ isShown }) => isShown).map((spec) => [spec.label, pairsAsText(valueOf(spec, object), ", ")]);
}

/** @param {Page} page */
async function renderList({ root, signal }) {
  const create = () =>
    canChange(OUTPUTS) && linkButton("New output", "#/outputs/new", { kind: "primary", icon: "plus" });
  const list = pagedTable({
    columns: [
      { title: "Name", cell: ({ id, subscriber }) => h("a", { href: path`#/outputs/${id}` }, subscriber) },
      { title: "State", cell: (output) =>
        [row(stateBadge(outputState(output)), lostBadge(output.losses)),
          problemText(output.lastError ?? heldText(output))] },
      { title: "Data", cell: dataOf },
      {
        title: "Destination",
        cell: ({ push }) => h("div", { class: "outputs-destination" },
          h("code", { class: "truncate", title: push.uri }, push.uri ?? OWN_BROKER)),
      },
      canReadTopics() &&
        { title: "Waiting", kind: "number", cell: ({ consumer }) => number(waitingMessages(consumer)) },
      {
        title: "Dead letters",
        kind: "number",
        cell: ({ deadLetters }) => (deadLetters?.count ? badge(number(deadLetters.count), "warning") : 0),
      },
    ],
    load: async (page) => {
      const outputs = pageFrom(await get(OUTPUTS, pageQuery(page), signal), "consumers");
      return { ...outputs, rows: await withConsumers(outputs.rows, signal) };
    },
    empty: () => emptyState("output", "No outputs yet",
      "Send data to an HTTP endpoint, an MQTT broker, a database such as InfluxDB, a cloud, or a phone.", create()),
  });
  await keepLoaded(list, signal);
  const description = "An output sends device data to a destination, and queues it while that is unreachable.";
  fill(root, pageHeader("Outputs", { description, actions: canChange(OUTPUTS) && [siteFileButton(signal), create()] }),
    card({}, list.element));
}

/**
 * @param {any} output A result of `withConsumers`, with its `replay`.
 * @param {() => unknown} onChange
 */
function summaryOf(output, onChange) {
  const { topic, consumer, deadLetters, lastError, failingSince, attempts, operationsError, paused, skipped } = output;
  const { losses, replay, heldMessages, catchingUp } = output;
  return [
    lossNotices(losses, onChange),
    replay?.state === "failed" && notice("bad", "The replay of history has stopped: ", isolate(replay.error)),
    catchingUpNotice("The output", catchingUp),
    topic && nearlyFullNotice(topic, "Raise its quota."),
    paused && notice("warning", "The output is paused. ",
      hasQueue(output) ? "Messages wait within the queue's quota and time to live." : "Its values are unavailable."),
    lastError && notice("bad", h("strong", null, "Delivery began to fail ", timeAgo(failingSince),
      ` (${count(attempts, "attempt")}).`), h("p", null, lastError)),
    operationsError && notice("bad", "Operations are not relayed: ", isolate(operationsError)),
    hasQueue(output) && h("div", { class: "stats" },
      consumer && [
        stat("Waiting", number(waitingMessages(consumer)), {
          detail: consumer.messages > 0 && `${bytes(consumer.bytes)}, for up to ${duration(consumer.oldestAgeSeconds)}`,
        }),
        stat("Delivered", rate(consumer.ackRate), {
          detail: consumer.lastAcknowledged && ["Last: ", timeAgo(consumer.lastAcknowledged)],
        }),
      ],
      heldMessages > 0 && stat("Held", number(heldMessages), { tone: "warning", detail: "Not sent until a plugin works" }),
      stat("Dead letters", number(deadLetters?.count ?? 0), {
        tone: deadLetters?.count ? "warning" : "neutral",
        detail: deadLetters?.dropped > 0 && `${number(deadLetters.dropped)} older ones did not fit. ` +
          "A successful retry sends those that history still has.",
      }),
      skipped > 0 && stat("Skipped", number(skipped), { detail: "The format cannot express them" })),
  ];
}

/**
 * @param {Page} page
 * @param {string} id
 */
async function renderDetail({ root, signal }, id) {
  const target = OUTPUTS + path`/${id}`;
  const isAdmin = canChange(OUTPUTS);

  async function load() {
    const [loaded] = await withConsumers([await get(target, {}, signal)], signal);
    const hasReplays = isAdmin && hasQueue(loaded) && !loaded.nonPersistent;
    return { ...loaded, replay: hasReplays ? (await get(`${target}/replay`, {}, signal)).replay : undefined };
  }

  let output = await load();
  const [status, summary, testResult] = [h("span"), h("div", { class: "stack" }), h("div", { role: "status" })];
  testResult.hidden = true;
  const queue = h("div");
  const deadLetters = isAdmin ? deadLetterCard(target, signal, refresh) : undefined;
  const pause = button("", async () => {
    await request("PUT", target, { json: { paused: !output.paused } });
    await refresh();
  });

  function show() {
    fill(status, stateBadge(outputState(output)));
    fill(pause, output.paused ? "Resume" : "Pause");
    fill(summary, ...summaryOf(output, refresh));
    const { quotaBytes, ttlSeconds, onFull } = output.topic?.policy ?? output;
    fill(queue, facts([
      ["Quota", output.topic ? quotaUse(output.topic) : quotaText(quotaBytes)],
      ["Time to live", timeToLiveText(ttlSeconds)],
      ["When full", ON_FULL[onFull]],
    ]));
  }

  async function refresh() {
    [output] = await Promise.all([load(), deadLetters?.refresh()]);
    show();
  }

  async function test() {
    testResult.hidden = false;
    fill(testResult, notice("info", "Sending a test message…"));
    const { delivered, error } = await request("POST", `${target}/test`).catch(({ message }) => ({ error: message }));
    const next = output.lastError && !output.paused && " The next delivery attempt usually follows within a minute.";
    fill(testResult,
      delivered ? notice("good", "The test succeeded.", next) : notice("bad", "The test failed: ", isolate(error)));
  }

  const remove = deleteButton({
    what: `the output ${output.subscriber}`,
    consequence: hasQueue(output) ? "Its waiting messages and dead letters are deleted."
      : "Its devices are removed from Home Assistant.",
    target,
    onDeleted: () => navigate("#/outputs"),
  });

  const managesQueue = isAdmin && output.ownsQueue && hasQueue(output);
  const [plugins] = await Promise.all([managesQueue && pluginCards(output, signal), deadLetters?.refresh()]);
  show();
  every(REFRESH_MS, signal, refresh);
  const { push } = output;
  const trace = managesQueue && linkButton("Trace a message", path`#/trace?output=${id}`, { small: true });
  const showWaiting = () => showWaitingMessages(output, { name: output.subscriber }, signal);
  const readsMessages = hasQueue(output) && (isAdmin || hasRole("TIDEGATE_NOTIFICATION_READ"));
  const waiting = readsMessages && button("Show waiting messages", showWaiting, { small: true });
  const replay = isAdmin && hasQueue(output) &&
    button("Replay history", () => showReplay(target, output.subscriber, signal), { small: true });
  fill(root,
    pageHeader(output.subscriber, {
      parent: ["Outputs", "#/outputs"],
      status,
      actions: isAdmin && [button("Send a test", test), pause, linkButton("Edit", path`#/outputs/${id}/edit`), remove],
    }),
    testResult,
    summary,
    plugins?.held,
    deadLetters?.element,
    !hasQueue(output) ? announcementCard(push) : h("div", { class: "columns" },
      card({ title: "Destination" }, facts([
        ["Kind", KINDS[kindOf(push)].title],
        ...factsOf(FIELDS, push),
      ])),
      card({ title: "What it sends", actions: trace }, facts([
        ["Data", dataOf(output)],
        ...factsOf(Object.values(OWN_QUEUE_FIELDS).flat(), output),
        ["Plugins", !isAdmin && stepsOf(output).map(({ use }) => describeUse(use)).join(", ")],
      ])),
      card({ title: "Queue", actions: (waiting || replay) && [waiting, replay] }, queue)),
    plugins?.usage,
    readsMessages && watchCard(queueOf(output), signal));
}
