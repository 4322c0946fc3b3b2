// Creates an input, or changes its source, driver and limits.

import { getIfExists, path, request, requestExactly } from "../../lib/api.js";
import { fill, h } from "../../lib/dom.js";
import { field, form, input, nameField, select, textArea } from "../../lib/form.js";
import {
  INPUT_KINDS, canUseKind, inputSpec, isSparkplug, kindOfInput, limitFields, prefilledInput, readsOwnBroker, usesKind,
} from "../../lib/inputs.js";
import { parseJsonField } from "../../lib/json.js";
import { navigate } from "../../lib/page.js";
import { choicesOf } from "../../lib/plugins.js";
import { INPUTS, PLUGINS, checkIsNew, getAll, missingRoleError, requireChange } from "../../lib/resources.js";
import { card, pageHeader, toast } from "../../lib/ui.js";
import { UNITS_HINT, formatUnits, parseUnits } from "../../lib/unit-list.js";
import { driverEditor } from "./driver-form.js";
import { canaryNotice, justSaved } from "./summary.js";

/** @typedef {Record<string, any>} Values */

/**
 * Adds the entered units to the settings of the decoder json, which alone has such a setting.
 * @param {any} decoder
 * @param {string} text
 */
function withDecoderUnits(decoder, text) {
  if (decoder.plugin !== "json") return decoder;
  const { units, error } = parseUnits(text);
  if (error) throw new Error(`"Units": ${error}`);
  return { ...decoder, settings: { ...decoder.settings, units } };
}

/**
 * @param {any[]} plugins
 * @param {HTMLElement} unitsField
 */
function decoderCard(plugins, unitsField) {
  const decoders = choicesOf(plugins, ["decoder"]).map(({ name }) => name);
  return card({ title: "Decoder" },
    field("Plugin", select("plugin", decoders, "json"), "Once messages arrive, you can refine it in the workbench."),
    unitsField,
    field("Settings", textArea("settings", "", { rows: 2, placeholder: '{"device": "{topic}"}' }),
      'A JSON object. For the decoder json, "device" names the device that a message belongs to.'));
}

/** @param {any} input */
function shownSettings(input) {
  return { ...input, status: undefined, decoder: undefined };
}

/**
 * The kind that the form starts with, and those that it offers.
 * @param {any} current A new input has no name.
 * @param {URLSearchParams} query
 */
function kindsFor(current, query) {
  const isBlank = !current.name && readsOwnBroker(current);
  // Inputs that read the gateway's own broker usually start in the workbench.
  const proposed = query.get("new") === "connect" ? "connect" : "webhook";
  const kind = isBlank ? proposed : kindOfInput(current);
  if (!canUseKind(kind)) throw missingRoleError(["TIDEGATE_OPERATOR"]);
  const canBecome = (/** @type {string} */ other) =>
    !current.name || other === kind || !(INPUT_KINDS[kind].isWithoutDecoder || INPUT_KINDS[other].isWithoutDecoder);
  return { kind, kinds: Object.entries(INPUT_KINDS).filter(([key]) => canUseKind(key) && canBecome(key)) };
}

/**
 * @param {import("../../lib/page.js").Page} page
 * @param {string} [name] Of the input to change.
 */
export async function renderInputForm({ root, query, signal }, name) {
  requireChange(INPUTS);
  const load = () => requestExactly("GET", INPUTS + path`/${name ?? ""}`, { signal });
  const current = name ? await load() : prefilledInput(query);
  const canary = name && !current.driver && await getIfExists(INPUTS + path`/${name}/canary`, signal);
  const { kind, kinds } = kindsFor(current, query);
  const plugins = await getAll(PLUGINS, signal);
  const driver = driverEditor(plugins, current.driver);
  const parts = Object.entries(INPUT_KINDS).filter(([key]) =>
    kinds.some(([offered]) => offered === key) || (key === "broker" && current.discovery));
  const groups = parts.map(([, { controls }]) => h("fieldset", { class: "stack" }, controls?.(current)));
  for (const group of groups) {
    const link = /** @type {HTMLSelectElement | null} */ (group.elements.namedItem("link"));
    link?.addEventListener("input", () => driver.chooseForConnection(link.value));
  }
  const topic = input("topic", current.topic);
  const topicField = field("Topic filter", topic, "+ matches one level, and # matches all remaining levels.");
  const storedUnits = formatUnits(current.decoder?.settings?.units);
  const unitsField = field("Units", input("decoderUnits", storedUnits), UNITS_HINT);
  const newDecoder = !name && decoderCard(plugins, unitsField);
  const storedDecoder = name && current.decoder?.plugin === "json" && card({ title: "Decoder" }, unitsField);
  const back = name ? path`#/inputs/${name}` : "#/inputs";

  /** @param {Values} values */
  function update(values) {
    parts.forEach(([key, { controls, update }], index) => {
      const group = groups[index];
      group.hidden = group.disabled = !usesKind(values, key) || !controls;
      update?.(values, current, group);
    });
    const { needsTopic = false, isWithoutTopic = false, isWithoutDecoder = false } = INPUT_KINDS[values.kind];
    if (newDecoder) {
      newDecoder.hidden = isWithoutDecoder;
      unitsField.hidden = values.plugin !== "json";
    }
    driver.element.hidden = driver.element.disabled = values.kind !== "connect";
    driver.sync();
    topicField.hidden = isWithoutTopic && !isSparkplug(values);
    topic.required = needsTopic;
    topic.placeholder = topic.required ? "tele/+/SENSOR" : isSparkplug(values) ? "spBv1.0/#" : "#";
  }

  /** @param {Values} values */
  async function readPlugin(values) {
    if (values.kind === "connect") return { driver: driver.read(values.driverPassword) };
    // A PUT replaces all fields, and the decoder may have changed in the workbench since this page was opened.
    if (!name && INPUT_KINDS[values.kind].isWithoutDecoder) return {};
    const decoder = name
      ? (await load()).decoder
      : { plugin: values.plugin, settings: parseJsonField('"Settings"', values.settings) };
    const { decoderUnits = storedUnits } = values;
    return { decoder: decoderUnits === storedUnits ? decoder : withDecoderUnits(decoder, decoderUnits) };
  }

  /** @param {Values} values */
  async function submit(values) {
    const target = INPUTS + path`/${name ?? values.name}`;
    if (!name) await checkIsNew(INPUTS, "input", values.name);
    const json = { ...inputSpec(values, shownSettings(current)), ...await readPlugin(values) };
    const saved = await request("PUT", target, { json });
    justSaved.set(saved.name, saved);
    toast(`Saved the input ${saved.name}.`);
    navigate(path`#/inputs/${saved.name}`);
  }

  const read = async () => shownSettings(await load());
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
      newDecoder || storedDecoder,
      driver.element,
      card({ title: "Faults and limits" }, limitFields(current)))));
}
