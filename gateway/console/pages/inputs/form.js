// Creates an input, or changes its source and limits.

import { get, getIfExists, path, request, requestExactly } from "../../lib/api.js";
import { fill, h } from "../../lib/dom.js";
import { field, form, input, nameField, select, textArea } from "../../lib/form.js";
import { INPUT_KINDS, inputSpec, kindOfInput, limitFields, prefilledInput, readsOwnBroker } from "../../lib/inputs.js";
import { parseJsonField } from "../../lib/json.js";
import { navigate } from "../../lib/page.js";
import { choicesOf } from "../../lib/plugins.js";
import { INPUTS, PLUGINS, checkIsNew, getAll, requireChange } from "../../lib/resources.js";
import { card, pageHeader, toast } from "../../lib/ui.js";
import { canaryNotice, justSaved } from "./summary.js";

/** @typedef {Record<string, any>} Values */

/** @param {AbortSignal} signal */
async function decoderCard(signal) {
  const decoders = choicesOf(await getAll(PLUGINS, signal), ["decoder"]).map(({ name }) => name);
  return card({ title: "Decoder" },
    field("Plugin", select("plugin", decoders, "json"), "Once messages arrive, you can refine it in the workbench."),
    field("Settings", textArea("settings", "", { rows: 2, placeholder: '{"device": "{topic}"}' }),
      'A JSON object. For the decoder json, "device" names the device that a message belongs to.'));
}

/** @param {any} input */
function shownSettings(input) {
  return { ...input, status: undefined, decoder: undefined };
}

/**
 * @param {import("../../lib/page.js").Page} page
 * @param {string} [name] Of the input to change.
 */
export async function renderInputForm({ root, query, signal }, name) {
  requireChange(INPUTS);
  const [current, canary] = name ? await Promise.all([
    get(INPUTS + path`/${name}`, {}, signal),
    getIfExists(INPUTS + path`/${name}/canary`, signal),
  ]) : [prefilledInput(query)];
  // Inputs that read the gateway's own broker usually start in the workbench.
  const kind = !name && readsOwnBroker(current) ? "webhook" : kindOfInput(current);
  // An existing input cannot start or stop using discovery.
  const kinds = Object.entries(INPUT_KINDS)
    .filter(([key]) => !name || (key === "discovery") === (kind === "discovery"));
  const groups = kinds.map(([, { controls }]) => h("fieldset", { class: "stack" }, controls?.(current)));
  const topic = input("topic", current.topic);
  const topicField = field("Topic filter", topic, "+ matches one level, and # matches all remaining levels.");
  const newDecoder = !name && await decoderCard(signal);
  const back = name ? path`#/inputs/${name}` : "#/inputs";

  /** @param {Values} values */
  function update(values) {
    kinds.forEach(([key, { controls, update }], index) => {
      const group = groups[index];
      group.hidden = group.disabled = key !== values.kind || !controls;
      update?.(values, current, group);
    });
    topicField.hidden = values.kind === "discovery";
    if (newDecoder) newDecoder.hidden = topicField.hidden;
    topic.required = Boolean(INPUT_KINDS[values.kind].needsTopic);
    topic.placeholder = topic.required ? "tele/+/SENSOR" : "#";
  }

  /** @param {Values} values */
  async function submit(values) {
    const target = INPUTS + path`/${name ?? values.name}`;
    if (!name) await checkIsNew(INPUTS, "input", values.name);
    // A PUT replaces all fields, and the decoder may have changed in the workbench since this page was opened.
    const decoder = name ? (await requestExactly("GET", target)).decoder
      : values.kind === "discovery" ? undefined
      : { plugin: values.plugin, settings: parseJsonField('"Settings"', values.settings) };
    const saved = await request("PUT", target, { json: { ...inputSpec(values, shownSettings(current)), decoder } });
    justSaved.set(saved.name, saved);
    toast(`Saved the input ${saved.name}.`);
    navigate(path`#/inputs/${saved.name}`);
  }

  const read = async () => shownSettings(await get(INPUTS + path`/${current.name}`, {}, signal));
  const options = {
    submitText: name ? "Save" : "Create input",
    draftName: `input-source:${name ?? `:${query}`}`,
    original: name ? { opened: shownSettings(current), read } : undefined,
    cancel: back,
    submit,
    update,
  };
  fill(root,
    pageHeader(name ? `Edit ${name}` : "New input", { parent: [name ?? "Inputs", back] }),
    h("div", { class: "narrow" }, form(options,
      canaryNotice(canary),
      card({ title: "Source" },
        !name && nameField(),
        field("Read from", select("kind", kinds.map(([key, { choice }]) => [key, choice]), kind)),
        groups,
        topicField),
      newDecoder,
      card({ title: "Faults and limits" }, limitFields(current)))));
}
