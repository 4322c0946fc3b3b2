// The requests that several parts of the workbench share.

import { ApiError, path, send } from "../../lib/api.js";
import { hasRole } from "../../lib/session.js";
import { matchesFilter } from "./proposal.js";

/**
 * @typedef {{plugin: string, version?: number, settings?: any}} PluginUse As in an input or a subscription.
 *
 * @typedef {object} Sample
 * @property {any} message In the form that trials accept. A raw message has a `topic`.
 * @property {string} [held] Why the gateway holds the message.
 * @property {string} [deviceName]
 * @property {boolean} [isPasted]
 *
 * @typedef {object} Trial
 * @property {Map<Sample, any>} results
 * @property {any[]} timers
 * @property {{field: string, reason: string, line?: number, column?: number}} [error] Why the plugin cannot start.
 * @property {string} [warning]
 */

const MAX_LISTED = 2000;
const LISTS = {
  inputs: ["/tidegate/v1/inputs", "TIDEGATE_INPUT_ADMIN"],
  subscriptions: ["/notification2/subscriptions", "NOTIFICATION_2_ADMIN"],
  plugins: ["/tidegate/v1/plugins", "TIDEGATE_PLUGIN_ADMIN", "TIDEGATE_INPUT_ADMIN", "NOTIFICATION_2_ADMIN"],
};

/**
 * Parses JSON so that `JSON.stringify` restores long numbers, such as serial numbers in settings, digit for digit.
 * @param {string} text
 * @returns {any}
 */
export function parseExactly(text) {
  const { rawJSON } = /** @type {any} */ (JSON);
  return JSON.parse(text, (_, value, /** @type {any} */ context = {}) =>
    typeof value === "number" && context.source?.length > 15 && context.source !== String(value)
      ? rawJSON(context.source)
      : value);
}

/**
 * Like `request`, with exact numbers.
 * @param {string} method
 * @param {string} target
 * @param {import("../../lib/api.js").RequestOptions} [options]
 */
export async function exchange(method, target, options) {
  return parseExactly(await (await send(method, target, options)).text());
}

/**
 * Returns `null` instead of failing with 404.
 * @param {string} target
 * @param {AbortSignal} signal
 */
export function getIfExists(target, signal) {
  return exchange("GET", target, { signal }).catch((error) => {
    if (error instanceof ApiError && error.status === 404) return null;
    throw error;
  });
}

/**
 * Returns an empty list to a user who may not read it.
 * @param {keyof typeof LISTS} name
 * @param {AbortSignal} signal
 * @returns {Promise<any[]>}
 */
export async function list(name, signal) {
  const [target, ...roles] = LISTS[name];
  return hasRole(...roles) ? (await exchange("GET", target, { query: { pageSize: MAX_LISTED }, signal }))[name] : [];
}

/**
 * Runs a script or a plugin on samples. For a decoder, `topic` is the filter, and other samples are left out.
 * @param {PluginUse | {script: string, world: string, settings: any}} code
 * @param {Sample[]} samples
 * @param {{topic?: string, input?: string}} context
 * @param {AbortSignal} signal
 * @returns {Promise<Trial>}
 */
export async function runTrial(code, samples, context, signal) {
  const selected = samples.filter(({ message }) => !context.topic || matchesFilter(context.topic, message.topic));
  const json = { ...context, settings: code.settings ?? {}, messages: selected.map(({ message }) => message) };
  const { results = [], timers = [], error, truncated, batch } = await ("script" in code
    ? exchange("POST", "/tidegate/v1/script-trials", { json: { ...code, ...json }, signal })
    : exchange("POST", path`/tidegate/v1/plugins/${code.plugin}/versions/${code.version ?? "latest"}/try`,
      { json, signal }));
  const warning = truncated ? `Not all messages were tried: ${truncated}.` : batch && `In batches: ${batch.fault}`;
  const entries = results.map((/** @type {any} */ result, /** @type {number} */ index) => [selected[index], result]);
  return { results: new Map(entries), timers, error, warning };
}

/** @param {PluginUse} use */
export function describeUse({ plugin, version }) {
  return version ? `${plugin} version ${version}` : plugin;
}

/**
 * Compares JSON values, including the order of their fields.
 * @param {unknown} a
 * @param {unknown} b
 */
export function isSame(a, b) {
  return JSON.stringify(a) === JSON.stringify(b);
}
