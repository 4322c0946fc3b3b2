// Shows a queue on the page of its output or subscription: its quota, its messages, and the plugins that feed it.

import { get } from "./api.js";
import { messageSubject } from "./devices.js";
import { fill, h, isolate } from "./dom.js";
import { bytes, count, dateTime, duration, number, sentenceCase } from "./format.js";
import { heldCard } from "./held-messages.js";
import { ownFieldsText } from "./json.js";
import { follow, keepLoaded } from "./live.js";
import { payloadExcerpt } from "./payload.js";
import { faultCount, pluginLink } from "./plugins.js";
import { NEARLY_FULL, describeSelector, topicPath } from "./resources.js";
import { pageOf, pagedTable } from "./table.js";
import {
  badge, button, card, codeBlock, disclosure, errorNotice, infoDialog, linkButton, meter, muted, notice,
} from "./ui.js";

const MAX_MESSAGES = 50;

/**
 * The size at which a queue is full. Unknown for a queue that has no quota and keeps no messages.
 * @param {any} topic
 * @returns {number | undefined}
 */
export function capacityBytes({ figures, policy }) {
  return figures.capacityBytes ?? policy.quotaBytes;
}

/** @param {any} topic */
export function usedShare(topic) {
  return topic.persistence === "persistent" ? Math.min(topic.figures.bytes / (capacityBytes(topic) || 1), 1) : 0;
}

/**
 * Says what happens when a nearly full queue is full.
 * @param {any} topic
 * @param {string} remedy
 */
export function nearlyFullNotice(topic, remedy) {
  if (usedShare(topic) < NEARLY_FULL) return undefined;
  const start = "The quota is nearly used up. When the queue is full, ";
  const { onFull } = topic.policy;
  if (onFull === "refill") return notice("info", start, "newer readings are sent from history later.");
  return notice("bad", start, onFull === "reject" ? "it refuses new messages. " : "messages are lost. ", remedy);
}

/** @param {number | undefined} quotaBytes */
export function quotaText(quotaBytes) {
  return quotaBytes === undefined ? "Its share of the store" : bytes(quotaBytes);
}

/** @param {number | undefined} ttlSeconds */
export function timeToLiveText(ttlSeconds) {
  return ttlSeconds === undefined ? "Messages do not expire" : duration(ttlSeconds);
}

/** @param {any} topic */
export function quotaUse(topic) {
  if (topic.persistence !== "persistent") return `${bytes(topic.figures.bytes)} in memory`;
  if (capacityBytes(topic) === undefined) return bytes(topic.figures.bytes);
  const isUrgent = usedShare(topic) >= NEARLY_FULL && topic.policy.onFull !== "refill";
  return [meter(usedShare(topic), isUrgent ? "bad" : "info"),
    `${bytes(topic.figures.bytes)} of ${bytes(capacityBytes(topic))}`];
}

/** @param {any} message */
function messageElement({ path, action, body, truncated }) {
  const preview = payloadExcerpt({ payload: typeof body === "string" ? body : ownFieldsText(body) });
  return disclosure([
    h("strong", null, messageSubject(path)), action !== "CREATE" && badge(sentenceCase(action)),
    truncated && badge("Truncated"), h("code", { class: "muted" }, preview),
  ], () => codeBlock(body));
}

/**
 * The oldest messages that a consumer has not acknowledged.
 * @param {any} topic
 * @param {string} subscriber
 * @param {number} limit
 * @param {AbortSignal} signal
 * @returns {Promise<any[]>}
 */
export async function getWaitingMessages(topic, subscriber, limit, signal) {
  return (await get(`/tidegate/v1${topicPath(topic)}/messages`, { subscriber, limit }, signal)).messages;
}

/**
 * @param {any} topic
 * @param {any} consumer
 * @param {AbortSignal} signal
 */
export async function showWaitingMessages(topic, { name }, signal) {
  const messages = await getWaitingMessages(topic, name, MAX_MESSAGES, signal);
  infoDialog("Waiting messages",
    muted(`The next ${count(messages.length, "message")} for `, isolate(name), ", oldest first."),
    h("div", { class: "queue-messages" }, messages.map(messageElement)));
}

/**
 * @param {{name: string, persistence: string}} topic
 * @param {AbortSignal} signal
 */
export function watchCard({ name, persistence }, signal) {
  const list = h("div", { class: "queue-messages" });
  const status = h("div", { class: "muted" }, "See new messages as they arrive. They are still delivered.");
  const controls = h("div");

  function showStart() {
    fill(controls, button(list.hasChildNodes() ? "Resume" : "Watch", start, { icon: "play", small: true }));
  }

  function start() {
    const watching = new AbortController();
    let skipped = 0;
    const pause = () => {
      watching.abort();
      fill(status, "Paused. Messages that arrive now are not shown.");
      showStart();
    };
    fill(controls, button("Pause", pause, { icon: "pause", small: true }));
    follow({ topic: name, persistence }, AbortSignal.any([signal, watching.signal]), (line) => {
      if (line.type === "message") {
        list.prepend(messageElement(line));
        list.children[MAX_MESSAGES]?.remove();
      } else if (line.type === "ready" || line.type === "skipped") {
        skipped += line.count ?? 0;
        fill(status, badge("Live", "good"), ` Shows the newest ${MAX_MESSAGES} messages. `,
          skipped > 0 && [badge("Sampled", "warning"), ` Too many to show: ${number(skipped)} were skipped.`]);
      }
    }, (error) => fill(status, errorNotice(error)));
  }

  showStart();
  return card({ title: "Live messages", actions: controls }, status, list);
}

/**
 * The API counts each attempt, also the retries of a failing message.
 * @param {any} use
 */
function processedCount(use) {
  return Math.max(use.messages - faultCount(use), 0);
}

/**
 * A processor has no such count, because it emits messages of its own.
 * @param {any} use
 */
function passedCount(use) {
  return use.world === "processor" ? undefined : Math.max(processedCount(use) - use.dropped, 0);
}

/**
 * The cards for the plugins of a subscription or an output, and for the messages that they hold. Also returns the
 * effective `onFault`.
 * @param {any} selector
 * @param {AbortSignal} signal
 * @param {{hasWorkbench?: boolean}} [options]
 */
export async function pluginCards(selector, signal, { hasWorkbench = true } = {}) {
  const { url, workbench } = describeSelector(selector);
  /** @type {ReturnType<typeof heldCard>} */
  const held = heldCard(url, signal, () => plugins.refresh());
  const period = muted();
  let onFault = "";
  const plugins = pagedTable({
    columns: [
      { title: "Plugin", cell: (use) => [pluginLink(use), use.place && [" ", badge("Canary", "info")]] },
      { title: "Kind", cell: ({ world }) => world },
      { title: "Last fault", cell: ({ lastFault }) => lastFault?.reason },
      { title: "Processed", kind: "number", cell: (use) => number(processedCount(use)) },
      { title: "Passed", kind: "number", cell: (use) => number(passedCount(use)) },
      { title: "Dropped", kind: "number", cell: ({ dropped }) => number(dropped) },
      { title: "Faults", kind: "number", cell: (use) => number(faultCount(use)) },
    ],
    load: async (page) => {
      const usage = await get(`${url}/usage`, {}, signal);
      onFault = usage.onFault;
      period.hidden = usage.plugins.length === 0;
      fill(period, `Counted since the gateway started on ${dateTime(usage.since)}, or since a step was added. `,
        "Each retry of a failing message is another fault.");
      await held.update(usage.heldMessages, usage.plugins.map(faultCount).join());
      return pageOf(usage.plugins.concat(usage.canary ?? []), page);
    },
    empty: () => muted("None. Every selected message is forwarded as it is."),
  });
  await keepLoaded(plugins, signal);
  const actions = hasWorkbench && linkButton("Open in the workbench", workbench, { icon: "code", small: true });
  const usage = card({ title: "Filters and transforms", actions }, plugins.element, period);
  return { held: held.element, usage, onFault };
}
