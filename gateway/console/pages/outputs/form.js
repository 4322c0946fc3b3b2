// The forms that create and edit an output.

import { ApiError, path, request, requestExactly } from "../../lib/api.js";
import { OUTPUT_DATA, STATES_LABEL } from "../../lib/devices.js";
import { fill, h } from "../../lib/dom.js";
import { checkbox, field, folded, form, input } from "../../lib/form.js";
import { asciiWords } from "../../lib/format.js";
import { icon } from "../../lib/icons.js";
import { navigate } from "../../lib/page.js";
import { pluginList, updateSelector } from "../../lib/plugin-list.js";
import { OUTPUTS, PLUGINS, RULES, canChange, getAll, getTopicOf, requireChange } from "../../lib/resources.js";
import { hasRole } from "../../lib/session.js";
import { card, confirmAction, muted, pageHeader, toast } from "../../lib/ui.js";
import { loadSiteSettings, saveSiteSettings } from "../rules/site.js";
import { connectionEditor, createField, grid, hideUnneeded, parseValue } from "./editor.js";
import { KINDS, OWN_QUEUE_FIELDS, kindOf, valueOf } from "./kinds.js";

/** @import { Page } from "../../lib/page.js" */

/** @type {[string, string]} */
const PARENT = ["Outputs", "#/outputs"];

/**
 * The checkbox for the site's `problemAlarms`, if the kind of output has it and the user may change it.
 * @param {string} kindName
 * @param {AbortSignal} signal
 */
async function problemAlarmsEditor(kindName, signal) {
  if (!KINDS[kindName].isForPhone || !canChange(RULES)) return undefined;
  const { problemAlarms = true } = await loadSiteSettings(signal);
  return {
    element: h("div", null,
      checkbox("problemAlarms", "Also send problems and offline devices", problemAlarms),
      muted("They become alarms that clear by themselves. This applies to every output that sends alarms.")),
    /** @param {Record<string, any>} values */
    async save(values) {
      if (values.problemAlarms !== problemAlarms) await saveSiteSettings({ problemAlarms: values.problemAlarms });
    },
  };
}

/**
 * The controls for what an output with its own queue selects, and for that queue.
 * @param {any} current
 * @param {string} kindName
 * @param {AbortSignal} signal
 */
async function ownQueueEditor(current, kindName, signal) {
  const problems = await problemAlarmsEditor(kindName, signal);
  const plugins = await getAll(PLUGINS, signal);
  const filters = pluginList("filter", current.filters ?? [], plugins);
  const transforms = pluginList("transform", current.transforms ?? [], plugins);
  const parts = Object.fromEntries(Object.entries(OWN_QUEUE_FIELDS).map(([part, specs]) =>
    [part, specs.map((spec) => createField(spec, current))]));
  const fields = Object.values(parts).flat();
  const steps = folded("Filters and transforms", filters.element, transforms.element, grid(parts.plugins));
  return {
    element: card({ title: "What to send" },
      h("fieldset", null, h("legend", null, "Data"),
        Object.entries(OUTPUT_DATA).map(([api, label]) => checkbox(`api:${api}`, label, current.apis.includes(api))),
        checkbox("includeStates", STATES_LABEL, current.includeStates === true)),
      problems?.element,
      grid(parts.selection),
      steps,
      folded("Queue", muted("Messages wait on disk. Allow for the longest outage."),
        grid(parts.queue))),
    problems,
    /** @param {Record<string, string>} values */
    update(values) {
      hideUnneeded(fields, values);
      if (problems) problems.element.hidden = !values["api:alarms"];
      filters.sync();
      transforms.sync();
      if (steps.querySelector("li")) steps.open = true;
    },
    /**
     * Leaves out unchanged fields, so that a default stays a default. `null` resets a field.
     * @param {Record<string, string>} values
     */
    read(values) {
      const apis = Object.keys(OUTPUT_DATA).filter((api) => values[`api:${api}`]);
      if (apis.length === 0) throw new Error("Choose at least one kind of data.");
      const changes = fields.flatMap(({ spec, element }) => {
        const value = parseValue(spec, element.hidden ? "" : values[spec.name]);
        return value === current[spec.name] ? [] : [[spec.name, value ?? null]];
      });
      const selection = { apis, includeStates: Boolean(values.includeStates) };
      return { ...Object.fromEntries(changes), ...selection, filters: filters.read(), transforms: transforms.read() };
    },
  };
}

/**
 * The controls for `push`. Its other fields are kept.
 * @param {string} kindName
 * @param {any} current `undefined` for a new output.
 */
function pushEditor(kindName, current) {
  const kind = KINDS[kindName];
  const initial = structuredClone(current ?? { ...kind.defaults });
  if (kindName === "http" && initial.batch) initial.batch.encoding ??= "array";
  const main = (!current && kind.setup) || kind.main;
  const compose = current ? undefined : kind.compose;
  return connectionEditor("Destination", { ...kind, main, compose }, initial);
}

/** @param {Page} page */
function renderKinds({ root, query }) {
  const kinds = Object.entries(KINDS).filter(([, { role, hasNoQueue }]) =>
    (!role || hasRole(role)) && !(hasNoQueue && query.has("subscription")));
  const addressOf = (/** @type {string} */ kind) =>
    `#/outputs/new?${new URLSearchParams({ ...Object.fromEntries(query), kind })}`;
  fill(root,
    pageHeader("New output", { parent: PARENT, description: "Where should the messages go?" }),
    h("div", { class: "outputs-kinds" }, kinds.map(([name, kind]) =>
      h("a", { class: "card", href: addressOf(name) },
        icon(kind.icon), h("strong", null, kind.title), h("span", { class: "muted" }, kind.description)))));
}

/**
 * The API takes only letters, digits, `-` and `_`, so `my phone` becomes `my-phone`.
 * @param {string} text
 */
function outputName(text) {
  return /^[A-Za-z0-9][\w-]*$/.test(text) ? text : asciiWords(text).join("-");
}

/**
 * Asks before the output replaces a consumer of its name. Returns nothing if the user declines.
 * @param {any} json
 * @returns {Promise<{id: string, hasTakenOver?: boolean} | undefined>}
 */
async function createOutput(json) {
  try {
    return await request("POST", OUTPUTS, { json });
  } catch (error) {
    if (!(error instanceof ApiError) || error.body?.error !== "output/ConsumerExists") throw error;
  }
  const consequence = `The queue ${json.subscription} already has a consumer ${json.subscriber}. ` +
    "The output would send that consumer's waiting messages, and its program could no longer connect.";
  if (!(await confirmAction("Take over the consumer?", consequence, "Take over"))) return undefined;
  return { ...await request("POST", OUTPUTS, { json: { ...json, takeOver: true } }), hasTakenOver: true };
}

/**
 * Whether a subscription's queue has kept its messages for a first consumer.
 * @param {any} subscription
 * @param {AbortSignal} signal
 * @returns {Promise<boolean | undefined>} Undefined if the user may not read the queue, or it does not exist.
 */
async function awaitsFirstConsumer(subscription, signal) {
  const topic = await getTopicOf(subscription, signal).catch(() => null);
  return topic ? Boolean(topic.figures.awaitsFirstConsumer) : undefined;
}

/** @param {Page} page */
export async function renderNew(page) {
  requireChange(OUTPUTS);
  const { root, query, signal } = page;
  const kind = query.get("kind") ?? "";
  if (!Object.hasOwn(KINDS, kind)) return renderKinds(page);
  const { title, description, hasNoQueue, apis = ["measurements"] } = KINDS[kind];
  const header = pageHeader(`New output: ${title}`, { parent: PARENT, description });
  const requested = { subscription: query.get("subscription"), nonPersistent: query.has("nonPersistent") };
  const selection = { apis, includeStates: apis.includes("measurements") };
  const queue = requested.subscription || hasNoQueue ? undefined : await ownQueueEditor(selection, kind, signal);
  const editor = pushEditor(kind, undefined);
  const nameHint = h("span");
  const element = form({
    submitText: "Create output",
    draftName: `output:${kind}:${requested.subscription}`,
    cancel: PARENT[1],
    update(values) {
      const name = outputName(values.subscriber);
      fill(nameHint, name && name !== values.subscriber ? `It will be saved as ${name}.` : "Such as my-phone.");
      editor.update(values);
      queue?.update(values);
    },
    submit: async (values) => {
      const subscriber = outputName(values.subscriber);
      if (!subscriber) throw new Error("The name needs a Latin letter or a digit.");
      const json = { ...(queue?.read(values) ?? requested), subscriber, push: editor.read(values) };
      const inheritsBacklog = requested.subscription && await awaitsFirstConsumer(requested, signal);
      const created = await createOutput(json);
      if (!created) return;
      await queue?.problems?.save(values);
      const hasBacklog = created.hasTakenOver || inheritsBacklog;
      const start = hasBacklog ? "that were waiting, and all later ones" : "that arrive from now on";
      const isKnown = !hasNoQueue && (hasBacklog || inheritsBacklog !== undefined);
      toast(`Created the output.${isKnown ? ` It gets the messages ${start}.` : ""}`);
      navigate(path`#/outputs/${created.id}`);
    },
  },
  card({}, h("div", { class: "fields" },
    field("Name", input("subscriber", "", { required: true, autofocus: true, maxlength: 255 }), nameHint),
    requested.subscription && field("Subscription", input("", requested.subscription, { readonly: true, name: null }),
      "The output sends its messages."))),
  editor.element,
  queue?.element);
  element.classList.add("narrow");
  fill(root, header, element);
}

/** @param {any} output */
function shownSettings(output) {
  const { push, apis, includeStates, filters, transforms } = output;
  const queueFields = Object.values(OWN_QUEUE_FIELDS).flat().map((spec) => valueOf(spec, output));
  return [push, apis, includeStates, filters, transforms, queueFields];
}

/**
 * @param {Page} page
 * @param {string} id
 */
export async function renderEdit({ root, signal }, id) {
  requireChange(OUTPUTS);
  const load = () => requestExactly("GET", OUTPUTS + path`/${id}`, { signal });
  const output = await load();
  const { push, subscriber } = output;
  const { hasNoQueue } = KINDS[kindOf(push)];
  const queue = output.ownsQueue && !hasNoQueue ? await ownQueueEditor(output, kindOf(push), signal) : undefined;
  const back = path`#/outputs/${id}`;
  const editor = pushEditor(kindOf(push), push);
  const element = form({
    submitText: "Save",
    draftName: `output:${id}`,
    original: { opened: shownSettings(output), read: async () => shownSettings(await load()) },
    cancel: back,
    update(values) {
      editor.update(values);
      queue?.update(values);
    },
    submit: async (values) => {
      await updateSelector(OUTPUTS + path`/${id}`, { ...queue?.read(values), push: editor.read(values) });
      await queue?.problems?.save(values);
      toast("Saved the output.");
      navigate(back);
    },
  }, editor.element, queue?.element);
  element.classList.add("narrow");
  const description =
    `${hasNoQueue ? "" : "Waiting messages are kept. "}If you change the host, proxy or CAs, enter the secrets again.`;
  fill(root, pageHeader("Edit output", { parent: [subscriber, back], description }), element);
}
