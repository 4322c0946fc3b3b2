// The paths, roles and requests of the gateway's objects. The API calls a queue a topic, and an output a consumer.

import { ApiError, get, getIfExists, path } from "./api.js";
import { hasRole } from "./session.js";

const MAX_PAGE_SIZE = 2000;
/** The share of a limit at which `tidegate status` warns. */
export const NEARLY_FULL = 0.8;

export const SUBSCRIPTIONS = "/notification2/subscriptions";
export const OUTPUTS = "/tidegate/v1/consumers";
export const PLUGINS = "/tidegate/v1/plugins";
export const DEVICES = "/tidegate/v1/devices";
export const INPUTS = "/tidegate/v1/inputs";
export const PINNED_CHARTS = "/tidegate/v1/pins/charts";
export const RULES = "/tidegate/v1/rules";
export const BRIDGES = "/tidegate/v1/bridges";
export const DESTINATIONS = "/tidegate/v1/allowed-destinations";

export const STATISTICS_ROLES = ["TENANT_STATISTICS_READ", "TIDEGATE_METRICS_READ", "TIDEGATE_OPERATOR"];
const CONFIG_READ = "TIDEGATE_CONFIG_READ";
/** @type {Record<string, string[]>} The roles that can read each list. The first one can also change it. */
export const ROLES = {
  [INPUTS]: ["TIDEGATE_INPUT_ADMIN", CONFIG_READ],
  [RULES]: ["TIDEGATE_RULE_ADMIN", CONFIG_READ],
  [PLUGINS]: ["TIDEGATE_PLUGIN_ADMIN", "TIDEGATE_INPUT_ADMIN", "NOTIFICATION_2_ADMIN", CONFIG_READ],
  [SUBSCRIPTIONS]: ["NOTIFICATION_2_ADMIN"],
  [OUTPUTS]: ["NOTIFICATION_2_ADMIN", CONFIG_READ],
  [BRIDGES]: ["TIDEGATE_MQTT_ADMIN", CONFIG_READ],
  [DESTINATIONS]: ["TIDEGATE_OPERATOR"],
};

/** @param {string} list */
export function canChange(list) {
  return hasRole(ROLES[list][0]);
}

/** @param {string[]} roles */
export function missingRoleError(roles) {
  const names = roles.map((role) => `ROLE_${role}`).join(" or ");
  return new ApiError(403, `This page needs ${names}. An administrator can grant it.`);
}

/**
 * Keeps a user who may only read from filling in a form in vain.
 * @param {string} list
 */
export function requireChange(list) {
  if (!canChange(list)) throw missingRoleError([ROLES[list][0]]);
}

export const canManageDelivery = () => canChange(SUBSCRIPTIONS);
export const canReadTopics = () => hasRole(...STATISTICS_ROLES);

/**
 * Reads all pages of one of the lists above. The result is empty if the user may not read the list.
 * @param {string} target
 * @param {AbortSignal} [signal]
 * @param {Record<string, string>} [query]
 */
export async function getAll(target, signal, query) {
  return hasRole(...ROLES[target]) ? getAllPages(target, signal, query) : [];
}

/**
 * Reads all pages of a list whose field has the name of the path's last segment.
 * @param {string} target
 * @param {AbortSignal} [signal]
 * @param {Record<string, string>} [query]
 */
export async function getAllPages(target, signal, query) {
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
 * Lists the selectors: the objects that select device data and run plugins on it. A selector is a subscription, or an
 * output with its own queue. The routes below `/tidegate/v1/subscriptions` take the ID of either.
 * @param {AbortSignal} signal
 */
export async function getSelectors(signal) {
  const [outputs, subscriptions] = await Promise.all([getAll(OUTPUTS, signal), getAll(SUBSCRIPTIONS, signal)]);
  return [...outputs.filter(({ ownsQueue }) => ownsQueue), ...subscriptions];
}

/** @param {any} selector */
export function describeSelector({ id, ownsQueue, subscriber, subscription }) {
  const noun = ownsQueue ? "output" : "subscription";
  return {
    noun,
    name: /** @type {string} */ (ownsQueue ? subscriber : subscription),
    address: path`#/${noun}s/${id}`,
    workbench: path`#/workbench?${noun}=${id}`,
    source: (ownsQueue ? OUTPUTS : SUBSCRIPTIONS) + path`/${id}`,
    url: path`/tidegate/v1/subscriptions/${id}`,
  };
}

/**
 * The selector that an address of the workbench or the trace names.
 * @param {URLSearchParams} query
 */
export function selectorIn(query) {
  const id = query.get("output") ?? query.get("subscription");
  return id ? { id, ownsQueue: query.has("output") } : undefined;
}

/**
 * @param {any} item A queue, or a subscription or output of it.
 * @returns {{persistence: string, name: string}}
 */
export function queueOf(item) {
  const persistence = item.persistence ?? (item.nonPersistent ? "non-persistent" : "persistent");
  return { persistence, name: item.name ?? item.subscription };
}

/**
 * The end of a queue's address, in the console and in the API.
 * @param {any} item
 */
export function topicPath(item) {
  const { persistence, name } = queueOf(item);
  return path`/topics/${persistence}/${name}`;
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
  const outputs = await getAll(OUTPUTS, signal);
  return outputs.filter((output) => topicPath(output) === topicPath(item));
}

/** @param {any} item A topic or a subscription. */
export function newOutputAddress(item) {
  const isPersistent = topicPath(item).startsWith("/topics/persistent/");
  return path`#/outputs/new?subscription=${item.name ?? item.subscription}` + (isPersistent ? "" : "&nonPersistent");
}

/**
 * Fails if the name is taken, because a PUT would replace the object without notice.
 * @param {string} collection
 * @param {string} noun
 * @param {string} name
 */
export async function checkIsNew(collection, noun, name) {
  if (await getIfExists(collection + path`/${name}`)) {
    throw new Error(`The ${noun} ${name} already exists. Choose another name.`);
  }
}

/**
 * Appends a number to `name` if it is taken.
 * @param {string} name
 * @param {{name: string}[]} existing
 */
export function unusedName(name, existing) {
  let candidate = name;
  for (let number = 2; existing.some((other) => other.name === candidate); number++) candidate = `${name}-${number}`;
  return candidate;
}

/**
 * @param {{persistence: string, name: string}} queue
 * @param {string} name
 */
export function consumerUrl(queue, name) {
  return `/tidegate/v1${topicPath(queue)}` + path`/consumers/${name}`;
}
