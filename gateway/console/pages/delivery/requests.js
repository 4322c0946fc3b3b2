// Requests that the pages for subscriptions, topics, outputs, plugins and tracing share.

import { get, path } from "../../lib/api.js";
import { hasRole } from "../../lib/session.js";

const MAX_PAGE_SIZE = 2000;

export const SUBSCRIPTIONS = "/notification2/subscriptions";
export const OUTPUTS = "/tidegate/v1/consumers";
export const PLUGINS = "/tidegate/v1/plugins";
export const INPUTS = "/tidegate/v1/inputs";

export const canManageDelivery = () => hasRole("NOTIFICATION_2_ADMIN");
export const canReadTopics = () => hasRole("TENANT_STATISTICS_READ", "TIDEGATE_METRICS_READ", "TIDEGATE_OPERATOR");

/**
 * Reads all pages of a list, whose field is named like the last segment of its path.
 * @param {string} target
 * @param {AbortSignal} [signal]
 * @param {Record<string, string>} [query]
 */
export async function getAll(target, signal, query) {
  /** @type {any[]} */
  const items = [];
  for (let currentPage = 1; ; currentPage++) {
    const response = await get(target, { ...query, pageSize: MAX_PAGE_SIZE, currentPage }, signal);
    const page = response[target.slice(target.lastIndexOf("/") + 1)];
    items.push(...page);
    if (page.length < MAX_PAGE_SIZE) return items;
  }
}

/**
 * The end of a topic's address, in the console and in the API.
 * @param {any} item A topic, or a subscription or output of it.
 */
export function topicPath(item) {
  const persistence = item.persistence ?? (item.nonPersistent ? "non-persistent" : "persistent");
  return path`/topics/${persistence}/${item.name ?? item.subscription}`;
}

/**
 * @param {any} item A subscription or an output.
 * @param {AbortSignal} signal
 * @returns {Promise<any>} Its topic with the consumers, or `null` if the user may not read topics.
 */
export async function getTopicOf(item, signal) {
  return canReadTopics() ? get(`/tidegate/v1${topicPath(item)}`, {}, signal) : null;
}

/**
 * @param {any} item A topic or a subscription.
 * @param {AbortSignal} signal
 */
export async function getOutputsOf(item, signal) {
  const outputs = canManageDelivery() ? await getAll(OUTPUTS, signal) : [];
  return outputs.filter((output) => topicPath(output) === topicPath(item));
}

/** @param {any} item A topic or a subscription. */
export function newOutputAddress(item) {
  const isPersistent = topicPath(item).startsWith("/topics/persistent/");
  return path`#/outputs/new?subscription=${item.name ?? item.subscription}` + (isPersistent ? "" : "&nonPersistent");
}

/**
 * Parses JSON so that `JSON.stringify` restores each number as it was written, in browsers that support this. Plugins
 * compare numbers with more digits than JavaScript has.
 * @param {string} label Names the text in the error.
 * @param {string} text
 */
export function parseExactly(label, text) {
  /** @type {(key: string, value: unknown, context?: {source: string}) => unknown} */
  const keepDigits = (_, value, context) =>
    typeof value === "number" && context && context.source !== String(value)
      ? /** @type {any} */ (JSON).rawJSON(context.source) : value;
  try {
    return JSON.parse(text, keepDigits);
  } catch (error) {
    throw new Error(`${label} is not valid JSON: ${/** @type {Error} */ (error).message}`, { cause: error });
  }
}
