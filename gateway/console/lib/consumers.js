// Shows the state of consumers and outputs.

import { path } from "./api.js";
import { h } from "./dom.js";
import { bytes, duration, number } from "./format.js";
import { link } from "./links.js";
import { canManageDelivery, newOutputAddress, topicPath } from "./resources.js";
import { badge, emptyState, linkButton, timeAgo } from "./ui.js";

/** @import { Column } from "./table.js" */
/** @import { Tone } from "./ui.js" */
/** @typedef {{text: string, tone: Tone, advice?: string}} DeliveryState `advice` is set if messages do not arrive. */

/** What a full topic does, by the setting `onFull`. */
export const ON_FULL = /** @type {Record<string, string>} */ ({
  "evict-oldest": "Drop the oldest messages",
  reject: "Refuse new messages",
  park: "Drop the slowest consumer's backlog",
});

/**
 * @param {any} output
 * @returns {DeliveryState}
 */
export function outputState({ paused, lastError }) {
  if (paused) return { text: "Paused", tone: "warning", advice: "Messages wait until you resume the output." };
  if (lastError) return { text: "Failing", tone: "bad", advice: `Messages wait while delivery fails: ${lastError}` };
  return { text: "Active", tone: "good" };
}

/**
 * @param {any} consumer A row of `withOutputs`.
 * @returns {DeliveryState}
 */
export function consumerState({ output, push, parked, refusedBytes, clients }) {
  if (output) return outputState(output);
  if (push) return { text: "Output", tone: "neutral" };
  if (parked) return { text: "Parked", tone: "bad", advice: "It fell behind, and misses messages until it connects." };
  if (refusedBytes) {
    const advice = `Its client refuses a message of ${bytes(refusedBytes)}. Raise the client's size limit.`;
    return { text: "Blocked", tone: "bad", advice };
  }
  if (clients > 0) return { text: "Connected", tone: "good" };
  return { text: "Disconnected", tone: "warning", advice: "Messages wait until its client connects." };
}

/** @param {DeliveryState} state */
export function stateBadge({ text, tone }) {
  return badge(text, tone);
}

/**
 * Adds to each of a topic's consumers its `output`, if it is one.
 * @param {any} topic `null` if the user may not read topics. The result then has only the outputs.
 * @param {any[]} outputs
 * @returns {any[]}
 */
export function withOutputs(topic, outputs) {
  /** @type {any[]} */
  const consumers = topic?.consumers ?? outputs.map(({ subscriber }) => ({ name: subscriber }));
  return consumers.map((consumer) =>
    ({ ...consumer, output: outputs.find(({ subscriber }) => subscriber === consumer.name) }));
}

/** @type {Column<any>[]} */
export const CONSUMER_COLUMNS = [
  {
    title: "Consumer",
    cell: ({ name, output }) =>
      (output ? h("a", { href: path`#/outputs/${output.id}` }, name) : h("strong", null, name)),
  },
  { title: "State", cell: (consumer) => stateBadge(consumerState(consumer)) },
  { title: "Waiting", kind: "number", cell: ({ messages }) => number(messages) },
  { title: "Oldest", kind: "number", cell: ({ oldestAgeSeconds }) => duration(oldestAgeSeconds) },
  { title: "Last delivery", kind: "number", cell: ({ lastAcknowledged }) => timeAgo(lastAcknowledged) },
];

/** @param {any} item A topic or a subscription. */
export function noConsumers(item) {
  const text = "A topic keeps messages only while it has a consumer: an output, or a WebSocket or MQTT client.";
  const add = canManageDelivery() && linkButton("Add an output", newOutputAddress(item), { kind: "primary" });
  return emptyState("output", "No consumers", text, add);
}

/** @param {any} item A subscription or an output. */
export function topicLink(item) {
  return link(`#${topicPath(item)}`, null, item.subscription);
}
