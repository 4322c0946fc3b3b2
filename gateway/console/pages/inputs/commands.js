// Edits the setting `commands` of an input with the decoder `json`.

import { ApiError, getIfExists, path, request, requestExactly } from "../../lib/api.js";
import { fill, h } from "../../lib/dom.js";
import { boundFields, focusLast, formModel, onEdit } from "../../lib/form-model.js";
import { checkbox, field, folded, form, select } from "../../lib/form.js";
import { describeSource, readsOwnBroker } from "../../lib/inputs.js";
import { matchesFilter } from "../../lib/mqtt.js";
import { navigate } from "../../lib/page.js";
import { INPUTS, canChange, getAll, requireChange, unusedName } from "../../lib/resources.js";
import { sendWithRuleConsent } from "../../lib/rule-targets.js";
import { table } from "../../lib/table.js";
import { button, card, code, linkButton, muted, notice, pageHeader, toast } from "../../lib/ui.js";
import { TASMOTA_STATE_FILTERS, presetsFor } from "./command-presets.js";
import { canaryNotice } from "./summary.js";

/** @import { FieldSpec, FormModel } from "../../lib/form-model.js" */
/** @typedef {{name: string, kind: string, command: any}} CommandRow */
/** @typedef {{title: string, fields: Record<string, FieldSpec>, initial?: object, blankPayload?: string}} Kind */

/** @type {FieldSpec} */
const PAYLOAD = { label: "Payload", example: "{value}", hint: 'Such as {"level":{value}}. Blank sends the value.' };

/** @type {Record<string, Kind>} */
const KINDS = {
  boolean: { title: "Switch", initial: { on: "ON", off: "OFF" }, fields: {
    on: { label: "Value for on", required: true },
    off: { label: "Value for off", required: true },
  } },
  number: { title: "Number", blankPayload: "{value}", fields: {
    min: { label: "Minimum", type: "number" },
    max: { label: "Maximum", type: "number" },
    step: { label: "Step", type: "number" },
    unit: { label: "Unit" },
  } },
  choice: { title: "Choice", fields: {
    choices: { label: "Choices", type: "list", required: true, example: "heat, cool, off" },
  } },
  text: { title: "Text", initial: { text: true }, fields: {} },
  button: { title: "Button", blankPayload: "", fields: { payload: { label: "Payload" } } },
};

/** @type {Record<string, FieldSpec>} */
const MORE_FIELDS = {
  devices: { label: "Devices", type: "list", example: "fan, plug-*", hint: "Blank: those that report the value." },
  timeoutSeconds: { label: "Timeout in seconds", type: "number", example: "Default" },
};

/** @param {any} command */
function kindOf({ on, choices, text, min, max, step, unit, payload = "" }) {
  if (on !== undefined) return "boolean";
  if (choices) return "choice";
  if ((min ?? max ?? step ?? unit) !== undefined) return "number";
  if (text || payload.includes('"{value}"')) return "text";
  return payload.includes("{value}") ? "number" : "button";
}

/**
 * @param {[string, any]} entry
 * @returns {CommandRow}
 */
function toRow([name, command]) {
  return { name, kind: kindOf(command), command: { ...command } };
}

/** @param {any} input */
function rowsOf({ decoder }) {
  return Object.entries(decoder.settings?.commands ?? {}).map(toRow);
}

/** @param {CommandRow[]} rows */
function toSetting(rows) {
  const repeated = rows.find((row) => rows.find(({ name }) => name === row.name) !== row);
  if (repeated) throw new Error(`Two commands set the value ${repeated.name}. Rename or remove one.`);
  const entries = rows.map(({ name, kind, command }) =>
    [name, { ...command, payload: command.payload ?? KINDS[kind].blankPayload }]);
  return rows.length > 0 ? Object.fromEntries(entries) : undefined;
}

/** @param {any} input */
function takesCommands(input) {
  return (readsOwnBroker(input) || Boolean(input.broker)) && input.decoder.plugin === "json" && !input.decoder.version;
}

/** @param {any} input */
export function commandsCard(input) {
  if (!takesCommands(input)) return null;
  const rows = rowsOf(input);
  const actions = canChange(INPUTS) &&
    linkButton("Set up commands", path`#/inputs/${input.name}/commands`, { small: true });
  return card({ title: "Commands", actions }, rows.length === 0
    ? muted("None. With commands, you and your rules can switch the devices of this input.")
    : table([
      { title: "Value", cell: ({ name }) => h("strong", null, name) },
      { title: "Control", cell: ({ kind }) => KINDS[kind].title },
      { title: "Topic", cell: ({ command }) => code(command.topic) },
    ], rows));
}

/**
 * @param {CommandRow} row
 * @param {string} kind
 */
function changeKind(row, kind) {
  const { fields, initial } = KINDS[row.kind];
  for (const key of Object.keys({ ...fields, ...initial })) delete row.command[key];
  Object.assign(row, { kind, command: { ...KINDS[kind].initial, ...row.command } });
}

/**
 * @param {FormModel} model
 * @param {CommandRow} row
 * @param {number} index
 */
function commandEditor(model, row, index) {
  const title = `Command ${index + 1}`;
  const remove = () => model.change(() => model.value.splice(index, 1));
  const kinds = select("", Object.entries(KINDS).map(([kind, { title }]) => [kind, title]), row.kind,
    onEdit((kind) => model.change(() => changeKind(row, kind))));
  return card({ title, actions: button("Remove", remove, { small: true, label: `Remove command ${index + 1}` }) },
    h("div", { class: "fields even inputs-command" },
      boundFields(model, row, { name: { label: "Value", required: true, hint: "Its name on the device's page." } }),
      field("Control", kinds),
      boundFields(model, row.command, {
        topic: { label: "Topic", required: true, example: "{device}/set", hint: "{device} is the device's name." },
        payload: PAYLOAD,
        ...KINDS[row.kind].fields,
      })),
    folded("More settings", h("div", { class: "fields" }, boundFields(model, row.command, MORE_FIELDS))));
}

/**
 * @param {FormModel} model
 * @param {any} input
 */
function presetCard(model, input) {
  const presets = presetsFor(input);
  const other = { title: "Other", name: "", command: KINDS.boolean.initial };
  return card({ title: "Add a command" }, h("div", { class: "row" }, [...presets, other].map((preset) => {
    const add = () => {
      model.change(() => model.value.push(toRow([preset.name, preset.command])));
      focusLast(".inputs-command");
    };
    return button(preset.title, add, { icon: "plus" });
  })));
}

/**
 * The inputs that are still needed to see the state of Tasmota's relays, and so to confirm commands.
 * @param {any} input
 */
async function missingInputs(input) {
  const { family, device, idType } = input.decoder.settings ?? {};
  if (family !== "tasmota" || !/^(tele|stat)\/\+\//.test(input.topic)) return [];
  const inputs = await getAll(INPUTS);
  const siblings = inputs.filter((other) => describeSource(other) === describeSource(input));
  const decoder = { plugin: "json", settings: { family, device, idType } };
  return Object.entries(TASMOTA_STATE_FILTERS)
    .filter(([, topic]) => !siblings.some((other) => matchesFilter(other.topic, topic)))
    .map(([suffix, topic]) =>
      ({ name: unusedName(`tasmota-${suffix}`, inputs), topic, decoder, createDevices: input.createDevices }));
}

/** @param {any} input */
async function missingInputsNotice(input) {
  const topics = (await missingInputs(input)).map(({ topic }) => topic).join(" and ");
  return topics && notice("info",
    h("p", null, `Tasmota reports its relays on ${topics}, which no input reads. Commands need these reports.`),
    readsOwnBroker(input) && checkbox("addsInputs", "Add the missing inputs", true));
}

/**
 * @param {import("../../lib/page.js").Page} page
 * @param {string} name
 */
export async function renderCommands({ root, signal }, name) {
  requireChange(INPUTS);
  const target = INPUTS + path`/${name}`;
  const back = path`#/inputs/${name}`;
  const load = () => requestExactly("GET", target, { signal });
  const [input, canary] = await Promise.all([load(), getIfExists(`${target}/canary`, signal)]);
  if (!takesCommands(input)) throw new ApiError(404, "This page is for MQTT inputs with the decoder json.");
  const list = h("div", { class: "stack" });
  const model = formModel("commands", rowsOf(input), show);

  function show() {
    fill(list, /** @type {CommandRow[]} */ (model.value).map((row, index) => commandEditor(model, row, index)),
      presetCard(model, input));
  }

  /** @param {Record<string, any>} values */
  async function submit({ addsInputs }) {
    const json = await load();
    json.decoder.settings = { ...json.decoder.settings, commands: toSetting(model.value) };
    for (const missing of addsInputs && model.value.length > 0 ? await missingInputs(json) : []) {
      await request("PUT", INPUTS + path`/${missing.name}`, { json: missing });
    }
    if (!(await sendWithRuleConsent((query) => request("PUT", target, { json, query })))) return;
    toast("Saved the commands. A device's page has a control once the device has reported that value.");
    navigate(back);
  }

  show();
  const original = { opened: input.decoder, read: async () => (await load()).decoder };
  const draftName = `input-commands:${name}`;
  fill(root,
    pageHeader("Commands", { parent: [name, back], description: "The MQTT messages that set the values of a device." }),
    h("div", { class: "narrow" },
      form({ submitText: "Save", draftName, original, cancel: back, submit, update: model.sync },
        canaryNotice(canary), model.control, list, await missingInputsNotice(input))));
}
