// Creates and updates subscriptions.

import { ApiError, request } from "../../lib/api.js";
import { SUBSCRIPTIONS, getAll } from "../../lib/resources.js";

/** Unlike Cumulocity's route, this one accepts hyphens and underscores in the name. */
const CREATE_PATH = "/tidegate/v1/subscriptions";
const PLUGIN_LABELS = /** @type {Record<string, string>} */ ({ filters: "Filter", transforms: "Transform" });

/**
 * Creates a subscription. One that starts a topic is applied as a site, which gives the topic the defaults of the site
 * file even if the user may not change topic settings. An existing topic keeps its settings.
 * @param {any} body The request for `POST /tidegate/v1/subscriptions`.
 * @param {string} [onFull] The policy of a new topic, if not the default.
 * @returns {Promise<string>} The ID.
 */
export async function createSubscription(body, onFull) {
  const { subscription: name, source, subscriptionFilter, fragmentsToCopy, tidegate } = body;
  const fields = { ...subscriptionFilter, ...tidegate, fragmentsToCopy, source: source?.id };
  const json = { subscriptions: { [name]: fields } };
  const startsTopic = async () => {
    const { changes } = await applySite(json, true);
    return changes.some((/** @type {any} */ { action, kind }) => action === "create" && kind === "topic");
  };
  if (body.nonPersistent || !(await startsTopic())) return (await request("POST", CREATE_PATH, { json: body })).id;
  await applySite({ ...json, ...(onFull && { topics: { [name]: { origin: "tidegate", onFull } } }) }, false);
  const created = await getAll(SUBSCRIPTIONS, undefined, { subscription: name });
  return created.find(({ nonPersistent }) => !nonPersistent).id;
}

/**
 * @param {object} json
 * @param {boolean} dryRun
 */
async function applySite(json, dryRun) {
  try {
    return await request("PUT", "/tidegate/v1/site", { json, query: { dryRun } });
  } catch (error) {
    /** @type {{path: string[], message: string}[] | undefined} */
    const errors = error instanceof ApiError ? error.body?.errors : undefined;
    if (!errors) throw error;
    // The user has not written a site, so the errors name only the fields. The form counts plugins from 1.
    const texts = errors.map(({ path: [, , name = "Name", index], message }) =>
      `${name in PLUGIN_LABELS && index ? `${PLUGIN_LABELS[name]} ${Number(index) + 1}` : name}: ${message}`);
    throw new Error(texts.join("; "), { cause: error });
  }
}
