// Shows the state of consumers and outputs.

import { bytes, count, dateTime } from "./format.js";
import { badge, notice } from "./ui.js";

/** @import { Tone } from "./ui.js" */
/** @typedef {{text: string, tone: Tone, advice?: string}} DeliveryState `advice` is set if messages do not arrive. */

/** What a full queue does, by the setting `onFull`. */
export const ON_FULL = /** @type {Record<string, string>} */ ({
  refill: "Send the rest from history later",
  "evict-oldest": "Drop the oldest messages",
  reject: "Refuse new messages",
  park: "Drop the slowest consumer's backlog",
});

/** @type {DeliveryState} */
const CATCHING_UP = { text: "Catching up", tone: "info" };

/**
 * @param {any} output
 * @returns {DeliveryState}
 */
export function outputState({ paused, lastError, heldMessages, replay, catchingUp }) {
  if (paused) return { text: "Paused", tone: "warning", advice: "Messages wait until you resume the output." };
  if (lastError) return { text: "Failing", tone: "bad", advice: `Messages wait while delivery fails: ${lastError}` };
  if (replay?.state === "failed") return { text: "Replay failed", tone: "bad" };
  if (heldMessages > 0) return { text: "Messages held", tone: "warning" };
  return catchingUp ? CATCHING_UP : { text: "Active", tone: "good" };
}

/**
 * The number of messages that a consumer has yet to get, from its queue and from history.
 * @param {any} [consumer]
 * @returns {number | undefined} Unknown to a user who may not read topics.
 */
export function waitingMessages(consumer) {
  return consumer?.messages === undefined ? undefined : consumer.messages + (consumer.catchingUp?.messages ?? 0);
}

/**
 * Says what a consumer or an output has yet to get from history.
 * @param {string} name
 * @param {{messages: number, from: string, to: string} | undefined} catchingUp
 */
export function catchingUpNotice(name, catchingUp) {
  return catchingUp && notice("info", `${name} is catching up: ${count(catchingUp.messages, "message")} from `,
    `${dateTime(catchingUp.from)} to ${dateTime(catchingUp.to)} left the full queue, and will be sent from history.`);
}

/**
 * @param {any} consumer A row of `withOutputs`.
 * @returns {DeliveryState}
 */
export function consumerState({ output, push, parked, refusedBytes, clients, catchingUp }) {
  if (output) return outputState(output);
  if (push) return { text: "Output", tone: "neutral" };
  if (parked) return { text: "Parked", tone: "bad", advice: "It fell behind, and misses messages until it connects." };
  if (refusedBytes) {
    const advice = `Its client refuses a message of ${bytes(refusedBytes)}. Raise the client's size limit.`;
    return { text: "Blocked", tone: "bad", advice };
  }
  if (clients > 0) return catchingUp ? CATCHING_UP : { text: "Connected", tone: "good" };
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
