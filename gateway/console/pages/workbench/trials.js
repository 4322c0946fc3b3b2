// Runs code on samples without deploying it.

import { path, requestExactly } from "../../lib/api.js";
import { matchesFilter } from "../../lib/mqtt.js";

/** @import { PluginUse } from "../../lib/plugins.js" */

/**
 * @typedef {object} Sample
 * @property {any} message In the form that trials accept. A raw message has a `topic`.
 * @property {string} [held] Why the gateway holds the message.
 * @property {string} [deviceName]
 * @property {boolean} [isPasted]
 *
 * @typedef {{input?: string, subscription?: string, place?: string}} SecretSource The stored settings that `***`
 *   refers to.
 *
 * @typedef {object} Trial
 * @property {Map<Sample, any>} results
 * @property {any[]} timers
 * @property {{field: string, reason: string, line?: number, column?: number}} [error] Why the plugin cannot start.
 * @property {string} [warning]
 */

/**
 * Runs a script or a plugin on samples. For a decoder, `topic` is the filter, and other samples are left out.
 * @param {PluginUse | {script: string, world: string, settings: any}} code
 * @param {Sample[]} samples
 * @param {{topic?: string, input?: string, secrets?: SecretSource}} context
 * @param {AbortSignal} signal
 * @returns {Promise<Trial>}
 */
export async function runTrial(code, samples, { secrets, ...context }, signal) {
  const selected = samples.filter(({ message }) => !context.topic || matchesFilter(context.topic, message.topic));
  const settings = code.settings ?? {};
  // Naming the item needs further roles, so the request does it only for a secret.
  const source = JSON.stringify(settings).includes("***") ? secrets : undefined;
  const json = { ...context, ...source, settings, messages: selected.map(({ message }) => message) };
  const { results = [], timers = [], error, truncated, batch } = await ("script" in code
    ? requestExactly("POST", "/tidegate/v1/script-trials", { json: { ...code, ...json }, signal })
    : requestExactly("POST", path`/tidegate/v1/plugins/${code.plugin}/versions/${code.version ?? "latest"}/try`,
      { json, signal }));
  const warning = truncated ? `Not all messages were tried: ${truncated}.` : batch && `In batches: ${batch.fault}`;
  const entries = results.map((/** @type {any} */ result, /** @type {number} */ index) => [selected[index], result]);
  return { results: new Map(entries), timers, error, warning };
}
