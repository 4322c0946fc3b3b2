// Loads the real messages that the workbench tries code on. Each list has the oldest message first.

import { get, path, requestExactly } from "../../lib/api.js";
import { readsOwnBroker } from "../../lib/inputs.js";
import { matchesFilter } from "../../lib/mqtt.js";
import { hasRole } from "../../lib/session.js";
import { runTrial } from "./trials.js";

/** @import { PluginUse } from "../../lib/plugins.js" */
/** @import { Sample } from "./trials.js" */

const MAX_SAMPLES = 20;
const MAX_HELD = 10;
/** More stored objects are read than shown, because earlier steps of the subscription may drop most of them. */
const STORED_OBJECTS = 100;

/**
 * The last message of each topic that the broker has seen.
 * @param {string} filter
 * @param {AbortSignal} signal
 * @returns {Promise<Sample[]>}
 */
export async function brokerSamples(filter, signal) {
  if (!hasRole("TIDEGATE_MQTT_ADMIN") || filter === "") return [];
  /** @type {{messages: any[]}} */
  const { messages } = await get("/tidegate/v1/mqtt/messages", { filter, limit: MAX_SAMPLES }, signal);
  return messages.filter(({ truncated }) => !truncated).reverse().map(
    ({ topic, time, clientId, payload, payloadBase64 }) =>
      ({ message: { topic, time, clientId, payload, payloadBase64 } }));
}

/**
 * An input's held messages and samples.
 * @param {any} input
 * @param {string} filter
 * @param {AbortSignal} signal
 * @returns {Promise<Sample[]>}
 */
export async function inputSamples(input, filter, signal) {
  const url = path`/tidegate/v1/inputs/${input.name}`;
  /** @type {{messages: any[]}[]} */
  const [held, recent] = await Promise.all([
    get(`${url}/held`, { limit: MAX_HELD }, signal), get(`${url}/samples`, {}, signal),
  ]);
  const keyOf = (/** @type {any} */ message) =>
    JSON.stringify([message.time, message.topic, message.payload, message.payloadBase64]);
  const heldKeys = new Set(held.messages.map(keyOf));
  const samples = [
    ...held.messages.map((message) => ({ message, held: message.error ?? "It waits behind an earlier message." })),
    ...recent.messages.filter((message) => !heldKeys.has(keyOf(message))).map((message) => ({ message })),
  ].sort((a, b) => Date.parse(a.message.time) - Date.parse(b.message.time));
  const hasMatches = samples.some(({ message }) => matchesFilter(filter, message.topic));
  return hasMatches || !readsOwnBroker(input) ? samples : brokerSamples(filter, signal);
}

/**
 * The newest stored objects that a subscription or an output selects, as they leave its earlier steps.
 * @param {any} selector
 * @param {{use: PluginUse, place: string}[]} earlierSteps
 * @param {AbortSignal} signal
 * @returns {Promise<Sample[]>}
 */
export async function selectorSamples(selector, earlierSteps, signal) {
  if (!hasRole("TIDEGATE_PLUGIN_ADMIN")) return [];
  // Only the gateway knows which objects a subscription selects, and a trial is the request that returns them.
  // Its script looks up the names of their devices.
  const script = "(message) => ({ name: message.sourceName })";
  const json = { script, world: "transform", subscription: selector.id, last: STORED_OBJECTS, withBodies: true };
  /** @type {{results: any[]}} */
  const { results } = await requestExactly("POST", "/tidegate/v1/script-trials", { json, signal });
  const types = selectedTypes((selector.subscriptionFilter ?? selector).typeFilter);
  /** @type {Sample[]} */
  let samples = results
    .filter(({ message }) => !types || types.includes(message.type))
    .map(({ message: { api, action, source, body } }) => ({ message: { api, action, source, body } }));
  for (const { use, place } of earlierSteps) {
    const trial = await runTrial(use, samples, { secrets: { subscription: selector.id, place } }, signal);
    const outputs = [...trial.results].flatMap(([{ message }, { verdict, body, messages = [] }]) =>
      verdict === "pass" ? [message] : verdict === "shaped" ? [{ ...message, body }] : messages);
    samples = [...outputs, ...trial.timers.flatMap(({ messages = [] }) => messages)]
      .filter(({ body }) => body?.constructor === Object)
      .slice(-STORED_OBJECTS)
      .map((message) => ({ message }));
  }
  const names = new Map(results.map(({ message, body }) => [message.source, body?.name]));
  return samples.slice(-MAX_SAMPLES).map(({ message }) =>
    ({ message, deviceName: names.get(message.source ?? message.body.source?.id) }));
}

/** @param {string} [typeFilter] */
function selectedTypes(typeFilter) {
  if (!typeFilter?.trim().startsWith("'")) return typeFilter ? [typeFilter] : null;
  return [...typeFilter.matchAll(/'((?:[^']|'')*)'/g)].map(([, name]) => name.replaceAll("''", "'"));
}
