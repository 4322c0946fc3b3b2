// What the workbench can work on: an input, a step of an output or a subscription, or a plugin on its own.

import { ApiError, get, path, requestExactly } from "../../lib/api.js";
import { h, isolate } from "../../lib/dom.js";
import { canUseKind, kindOfInput, loadReaders, pluginOfInput, readsOwnBroker } from "../../lib/inputs.js";
import { isSameJson } from "../../lib/json.js";
import { updateSelector } from "../../lib/plugin-list.js";
import { stepsOf } from "../../lib/plugins.js";
import { INPUTS, checkIsNew, describeSelector, getAll, getSelectors, unusedName } from "../../lib/resources.js";
import { sendWithRuleConsent } from "../../lib/rule-targets.js";
import { notice, tabs } from "../../lib/ui.js";
import { faultText } from "./outcome.js";
import { narrow, propose, toName } from "./proposal.js";
import { brokerSamples, inputSamples, selectorSamples } from "./samples.js";

/** @import { Child } from "../../lib/dom.js" */
/** @import { PluginUse } from "../../lib/plugins.js" */
/** @import { Sample, SecretSource } from "./trials.js" */

/**
 * @typedef {{name?: string, filter?: string, onFault?: string}} InputFields What the user can edit in an input.
 *
 * @typedef {object} Target
 * @property {string} address The page's address, which also names the draft.
 * @property {string} title
 * @property {Child} description
 * @property {Child} [intro]
 * @property {string} world
 * @property {string} role The role that `apply` needs.
 * @property {InputFields} fields
 * @property {string} scriptName The name to propose for a new script.
 * @property {PluginUse} [initial] What the draft starts from, if not from a new script.
 * @property {PluginUse} [deployed]
 * @property {string} [url] The API path below which the canary is.
 * @property {string} [place] The position in a subscription.
 * @property {any} [input]
 * @property {SecretSource} [secrets]
 * @property {(fields: InputFields) => Promise<Sample[]>} loadSamples
 * @property {() => Promise<{heldMessages: number, lastFault?: any, decoded?: number}>} [loadStatus]
 * @property {(fields: InputFields) => Promise<unknown>} [check] Fails if `apply` must not be tried.
 * @property {(fields: InputFields) => Promise<string | undefined>} [warn] What the user must confirm before `apply`.
 * @property {(use: PluginUse | null, fields: InputFields) => Promise<{address?: string, webhook?: any}>} [apply] Makes
 *   the target use a plugin. `null` removes a step of a subscription.
 */

const INPUT_ROLE = "TIDEGATE_INPUT_ADMIN";

/** @param {string} what */
export function changedElsewhere(what) {
  return new ApiError(409, `Someone else has changed ${what}. Reload the page to see it; your draft is kept.`);
}

/**
 * @param {string} filter
 * @param {string} [ownName] The input that is being changed.
 */
async function overlapWarning(filter, ownName) {
  const others = (await getAll(INPUTS)).filter(({ name }) => name !== ownName);
  const [twin] = (await loadReaders(others))(filter);
  return twin && `The input ${twin.name} already reads such topics. A value that both write is stored twice, ` +
    "perhaps with different meanings.";
}

/**
 * @param {string | undefined} topic `undefined` for a webhook.
 * @param {AbortSignal} signal
 * @returns {Promise<Target>}
 */
export async function newInputTarget(topic, signal) {
  const [inputs, samples] = await Promise.all([
    getAll(INPUTS, signal), brokerSamples(topic ?? "", signal).catch(() => []),
  ]);
  const wide = topic
    ? propose(topic, samples.at(-1)?.message.payload ?? "")
    : { name: "webhook", filter: "#", plugin: "json", settings: { device: "{topic}" }, family: "" };
  const findReaders = await loadReaders(topic ? inputs : [], signal);
  const [existing] = findReaders(topic ?? "");
  const [neighbour] = findReaders(wide.filter);
  const isNarrowed = topic && neighbour && wide.filter !== topic && !/[+#]/.test(topic);
  const { name, filter, plugin, settings, family } = isNarrowed ? narrow(wide, topic) : wide;
  return {
    address: topic ? path`#/workbench?topic=${topic}` : "#/workbench?webhook",
    title: topic ? "New input" : "New webhook",
    description: topic
      ? [family ? `Recognized as ${family}: ` : "Proposed for ", isolate(topic), ". Check the results, and deploy."]
      : "Deploy it to get its URL and secret. Each path below that URL is a topic.",
    intro: existing
      ? notice("warning", "The input ", inputLink(existing.name),
        " already reads this topic. Exclude the values that it has, or both inputs write them.")
      : isNarrowed && notice("info", "This reads only the selected topic, because the input ",
        inputLink(neighbour.name), " already reads others of its kind."),
    world: "decoder",
    role: INPUT_ROLE,
    fields: { name: unusedName(name, inputs), filter, onFault: "set-aside" },
    scriptName: name,
    initial: { plugin, settings },
    loadSamples: async (fields) => (topic ? brokerSamples(fields.filter ?? "", signal) : []),
    async check({ name = "" }) {
      if (!/^[\w-]{1,64}$/.test(name)) throw new Error("The input's name needs 1 to 64 letters, digits, - and _.");
      await checkIsNew(INPUTS, "input", name);
    },
    warn: async ({ filter = "" }) => (topic ? overlapWarning(filter) : undefined),
    async apply(decoder, { name = "", filter, onFault }) {
      const json = { topic: filter, decoder, onFault, webhook: topic ? undefined : {} };
      const { webhook } = await requestExactly("PUT", path`/tidegate/v1/inputs/${name}`, { json });
      return { address: path`#/workbench?input=${name}`, webhook };
    },
  };
}

/**
 * @param {string} name
 * @param {AbortSignal} signal
 * @returns {Promise<Target>}
 */
export async function inputTarget(name, signal) {
  const url = path`/tidegate/v1/inputs/${name}`;
  const input = await requestExactly("GET", url, { signal });
  // The input's field for its plugin has the name of the world.
  const world = input.driver ? "driver" : "decoder";

  async function loadUnchanged() {
    const current = await requestExactly("GET", url);
    const isSame = [world, "topic", "onFault"].every((key) => isSameJson(current[key], input[key]));
    if (!isSame) throw changedElsewhere("this input");
    return current;
  }

  return {
    address: path`#/workbench?input=${name}`,
    title: name,
    description: [`The ${world} of `, h("a", { href: path`#/inputs/${name}` }, "this input"),
      " turns raw messages into device data."],
    intro: input.driver && notice("info", "The results show how the draft decodes the deployed driver's messages. ",
      "To test what it sends and receives, replay the input's last frames."),
    world,
    role: canUseKind(kindOfInput(input)) ? INPUT_ROLE : "TIDEGATE_OPERATOR",
    fields: input.driver ? {} : { filter: input.topic, onFault: input.onFault },
    scriptName: toName(name),
    initial: input[world],
    deployed: input[world],
    url,
    input,
    secrets: { input: name },
    loadSamples: ({ filter = input.topic }) => inputSamples(input, filter, signal),
    loadStatus: async () => (await get(url, {}, signal)).status,
    check: loadUnchanged,
    warn: async ({ filter = input.topic }) =>
      (readsOwnBroker(input) && filter !== input.topic ? overlapWarning(filter, name) : undefined),
    async apply(use, { filter: topic = input.topic, onFault = input.onFault }) {
      // A PUT replaces all fields, also those that this page does not show.
      const json = { ...(await loadUnchanged()), topic, onFault, [world]: use };
      const isSaved = await sendWithRuleConsent((query) => requestExactly("PUT", url, { json, query }));
      if (!isSaved) throw new Error("The input was not changed.");
      return {};
    },
  };
}

/**
 * @param {{id: string, ownsQueue?: boolean}} key
 * @param {string | undefined} step A position such as `filters[0]`, or the world of a step to add.
 * @param {any[]} plugins
 * @param {AbortSignal} signal
 * @returns {Promise<Target>}
 */
export async function selectorTarget(key, step, plugins, signal) {
  const load = () => requestExactly("GET", describeSelector(key).source, { signal });
  const selector = await load();
  const { noun, name: title, address: pageAddress, workbench, source, url } = describeSelector(selector);
  const steps = stepsOf(selector);
  const worlds = ["filter", "transform", "processor"];
  const current = worlds.includes(step ?? "") ? undefined : steps.find(({ place }) => place === step) ?? steps.at(0);
  const world = current
    ? plugins.find(({ name }) => name === current.use.plugin)?.world ?? "transform"
    : worlds.find((name) => name === step) ?? "filter";
  const listName = world === "filter" ? "filters" : "transforms";
  const addressOf = (/** @type {string} */ name) => workbench + path`&step=${name}`;
  const address = addressOf(current?.place ?? world);
  const earlier = current ? steps.slice(0, steps.indexOf(current))
    : steps.filter(({ place }) => world !== "filter" || place.startsWith("filters"));
  /** @type {[string, string][]} */
  const links = steps.map(({ place, use }, index) => [`${index + 1}. ${use.plugin}`, addressOf(place)]);
  for (const name of worlds) links.push([`+ Add a ${name}`, addressOf(name)]);

  async function loadUnchanged() {
    const json = await load();
    const use = current && (json.tidegate ?? json)[listName]?.[current.index];
    if (!isSameJson(use, current?.use)) throw changedElsewhere("this step");
    return json;
  }

  return {
    address,
    title,
    description: ["The messages of ", h("a", { href: pageAddress }, `this ${noun}`), " pass these steps in order."],
    intro: tabs(links, address),
    world,
    role: "NOTIFICATION_2_ADMIN",
    fields: {},
    scriptName: toName(`${title}-${world}`),
    initial: current?.use,
    deployed: current?.use,
    url,
    place: current?.place,
    secrets: current && { subscription: selector.id, place: current.place },
    loadSamples: () => selectorSamples(selector, earlier, signal),
    async loadStatus() {
      /** @type {{heldMessages: number, plugins: any[]}} */
      const { heldMessages, plugins } = await get(`${url}/usage`, {}, signal);
      const faults = plugins.flatMap(({ plugin, lastFault }) =>
        (lastFault ? [{ ...lastFault, reason: `${plugin}: ${faultText(lastFault)}` }] : []));
      return { heldMessages, lastFault: faults.sort((a, b) => Date.parse(b.time) - Date.parse(a.time))[0] };
    },
    check: loadUnchanged,
    async apply(use) {
      const json = await loadUnchanged();
      const uses = (json.tidegate ?? json)[listName] ?? [];
      const index = current?.index ?? uses.length;
      uses.splice(index, 1, ...(use ? [use] : []));
      if (key.ownsQueue) await updateSelector(source, { [listName]: uses });
      else await updateSelector(url, { ...json, tidegate: { ...json.tidegate, [listName]: uses } });
      return { address: addressOf(use ? `${listName}[${index}]` : world) };
    },
  };
}

/**
 * A plugin on its own. It is tried on the messages of its first user.
 * @param {string} name
 * @param {AbortSignal} signal
 * @returns {Promise<Target>}
 */
export async function pluginTarget(name, signal) {
  const [plugin, allInputs, selectors] = await Promise.all([
    get(path`/tidegate/v1/plugins/${name}`, {}, signal), getAll(INPUTS, signal), getSelectors(signal)]);
  if (plugin.world === "rule") throw new ApiError(400, "Try this plugin on the page of a rule that uses it.");
  const inputs = allInputs.filter((input) => pluginOfInput(input).plugin === name);
  const steps = selectors.flatMap((selector) =>
    stepsOf(selector).filter(({ use }) => use.plugin === name).map(({ place }) => ({ selector, place })));
  const user = await (inputs[0] ? inputTarget(inputs[0].name, signal)
    : steps[0] && selectorTarget(steps[0].selector, steps[0].place, [plugin], signal));
  const links = [
    ...inputs.map((input) => inputLink(input.name)),
    ...steps.map(({ selector, place }) => {
      const { name, workbench } = describeSelector(selector);
      return h("a", { href: workbench + path`&step=${place}` }, name);
    }),
  ].slice(0, 10);
  const isForInputs = ["decoder", "driver"].includes(plugin.world);
  return {
    address: path`#/workbench?plugin=${name}`,
    title: name,
    description: links.length > 0
      ? ["Saving does not change what runs. Deploy a version in: ", ...links.flatMap((a) => [", ", a]).slice(1)]
      : `To use it, choose it in the workbench of ${isForInputs ? "an input" : "an output"}.`,
    world: plugin.world,
    role: "TIDEGATE_PLUGIN_ADMIN",
    fields: plugin.world === "decoder" ? { filter: user?.fields.filter ?? "#" } : {},
    scriptName: name,
    initial: { plugin: name, version: plugin.versions.at(-1)?.version, settings: user?.deployed?.settings },
    secrets: user?.secrets,
    loadSamples: async (fields) =>
      user?.loadSamples(fields) ?? brokerSamples(fields.filter ?? "", signal),
  };
}

/** @param {string} name */
function inputLink(name) {
  return h("a", { href: path`#/workbench?input=${name}` }, name);
}
