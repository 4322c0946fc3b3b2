// The parts of the form that say what a rule does.

import { valueControl } from "../../lib/commands.js";
import { h } from "../../lib/dom.js";
import { boundFields, focusLast, onEdit } from "../../lib/form-model.js";
import { field, input, select } from "../../lib/form.js";
import { link } from "../../lib/links.js";
import { button, card, row } from "../../lib/ui.js";
import { CALCULATION, expressionEditor, literalText, parseLiteral } from "./expression.js";
import { describedOf, settableOf, valueTitle, valueWord } from "./names.js";
import { pickValue, pickerField } from "./picker.js";
import { actionSafetyFields } from "./safety.js";
import {
  ACTION_TITLES, addressOf, aliasesOf, kindOfAction, mentions, refFields, sourceRef, targetRef, toggledAlias,
} from "./spec.js";
import { rememberUnit, unitOf } from "./units.js";
import { addValue } from "./values.js";

/** @import { FieldSpec, FormModel } from "../../lib/form-model.js" */

const COLOUR = /^#[\da-f]{6}$/i;

/** @type {Record<string, FieldSpec>} */
const DEVICE = { device: { label: "Device", example: "Automatic" } };
/** @type {Record<string, {label: string, example?: string, fields: Record<string, FieldSpec>}>} */
const TEXT_ACTIONS = {
  alarm: { label: "Alarm text", fields: {
    severity: { label: "Severity",
      type: [["", "Major"], ["critical", "Critical"], ["minor", "Minor"], ["warning", "Warning"]] },
    ...DEVICE,
  } },
  publish: { label: "Publish on", example: "house/mode", fields: {
    payload: { label: "Payload" },
    retain: { label: "Retain", type: "boolean", example: "No", hint: "Later subscribers get it. Not for a toggle." },
  } },
  store: { label: "Store as", example: "DEVICE/VALUE", fields: { unit: { label: "Unit" } } },
  event: { label: "Event text", fields: DEVICE },
};

/**
 * @param {FormModel} model
 * @param {boolean} isOn What a switch is set to at first.
 * @param {(fields: object, to: unknown, kind?: string) => unknown} apply
 */
function pickTarget(model, isOn, apply) {
  const hasInstances = Object.values(model.value.rule.values ?? {}).some((one) => sourceRef(one).device === "*");
  return pickValue(true, hasInstances, (ref) => {
    const { kind = "boolean", min, max = Infinity, choices = [] } = settableOf(ref) ?? {};
    const { value, color } = describedOf(ref);
    const text = String(value ?? "");
    const to = {
      boolean: isOn,
      button: true,
      number: Math.min(Math.max(Number(value) || 0, min ?? -Infinity), max),
      choice: choices.includes(text) ? text : choices[0],
    }[kind] ?? (color && !COLOUR.test(text) ? "#ffffff" : text);
    model.change(() => {
      if (kind === "number") rememberUnit(model.value.rule, ref);
      apply(refFields("set", ref), to, kind);
    });
  });
}

/**
 * Undoes what "the opposite" has added, so that its value cannot trigger the rule later.
 * @param {any} rule
 * @param {any} action
 */
function endToggle(rule, action) {
  const alias = toggledAlias(rule, action);
  if (!alias) return;
  action.compute = undefined;
  action.safe ||= undefined;
  if (!mentions(JSON.stringify({ ...rule, values: undefined }), alias)) delete rule.values[alias];
}

/**
 * @param {FormModel} model
 * @param {any} action
 */
function switchField(model, action) {
  const { rule } = model.value;
  const target = targetRef(action);
  const isTarget = (/** @type {any} */ source) =>
    addressOf(sourceRef(source)) === addressOf(target) && !(source.rate || source.increase || source.integrate);
  const alias = aliasesOf(rule).find((name) => isTarget(rule.values[name]));
  if (action.compute && action.compute !== `!${alias}`) return null;

  const choose = (/** @type {string} */ choice) => model.change(() => {
    endToggle(rule, action);
    action.to = choice === "toggle" ? undefined : choice === "on";
    if (choice !== "toggle") return;
    action.compute = `!${alias && rule.values[alias] ? alias : addValue(rule, target)}`;
    // Neither state of a toggle is safer, and the target's own reports must not trigger the rule.
    action.safe ??= false;
    rule.on &&= [rule.on].flat().filter((other) => other !== alias);
  });
  const current = action.compute ? "toggle" : parseLiteral(String(action.to)) ? "on" : "off";
  /** @type {[string, string][]} */
  const options = [["on", valueWord(target, true)], ["off", valueWord(target, false)], ["toggle", "the opposite"]];
  return field("To", select("", options, current, onEdit(choose)));
}

/**
 * Returns `null` if the action has no value, or one that needs an expression.
 * @param {FormModel} model
 * @param {any} action
 */
function operandField(model, action) {
  const settable = action.set ? settableOf(targetRef(action)) : undefined;
  const kind = settable?.kind ?? "";
  if (kind === "boolean") return switchField(model, action);
  if (kind === "button" || action.to === undefined) return null;
  const text = literalText(action.to);
  const attributes = onEdit((value) => {
    action.to = ["choice", "text"].includes(kind) ? value : kind === "number" ? Number(value) : parseLiteral(value);
    model.store();
  });
  const { name, color, unit: shownUnit = settable?.unit } = describedOf(targetRef(action));
  const unit = action.set ? unitOf(model.value.rule, targetRef(action)) : action.unit;
  if (color && COLOUR.test(text)) {
    return field("To", input("", text, { ...attributes, type: "color", class: "devices-colour" }));
  }
  // The limits are in the unit that the device's page shows.
  const limits = unit === shownUnit ? settable : undefined;
  const { min, max = 0 } = limits ?? {};
  // Home shows a lamp's level in percent.
  const scale = unit ?? (name.includes("brightness") && max > 100 && `(${max} is 100 %)`);
  const hint = [min !== undefined && max > min && `${min} to ${max}`, scale].filter(Boolean).join(" ");
  // The gateway knows whether the step is binding.
  return field("To", valueControl({ kind, choices: settable?.choices, min, max: limits?.max }, text, attributes), hint);
}

/**
 * @param {FormModel} model
 * @param {any} action
 */
function targetField(model, action) {
  const open = () => pickTarget(model, true, (fields, to, kind) => {
    endToggle(model.value.rule, action);
    const keepsValue = action.compute ? kind === "number" : kind === "boolean" && typeof action.to === "boolean";
    Object.assign(action, fields, !keepsValue && { to, compute: undefined });
  });
  return pickerField("Set", valueTitle(targetRef(action)), open);
}

/**
 * @param {FormModel} model
 * @param {any} action
 * @param {string} kind
 */
function textFields(model, action, kind) {
  const { label, example, fields } = TEXT_ACTIONS[kind];
  // This field gives the action its kind, so it must stay even while it is blank.
  const main = field(label, input("", action[kind], { required: true, placeholder: example, ...onEdit((text) => {
    action[kind] = text;
    model.store();
  }) }));
  main.classList.add("rules-wide");
  return [main, ...boundFields(model, action, fields)];
}

/**
 * @param {FormModel} model
 * @param {any} action
 */
function actionControls(model, action) {
  const kind = kindOfAction(action);
  const hasOperand = kind === "set" || kind === "store";
  const operand = operandField(model, action);
  // `{device}` is the device's ID, which suits a topic. An alarm is shown with its device's name anyway.
  const aliases = aliasesOf(model.value.rule);
  const placeholders = [...aliases, ...kind === "publish" ? ["device"] : []].map((name) => `{${name}}`);
  const hints = [
    aliases.length > 0 && `Texts can contain ${placeholders.join(", ")}. `,
    kind === "alarm" && ["An ", link("#/outputs/new", null, "output"), " sends alarms to a phone."],
  ];
  return [
    kind === "set" ? targetField(model, action) : textFields(model, action, kind),
    operand,
    boundFields(model, action, { after: { label: "Delay", example: "None, or 5m" } }),
    hasOperand && !operand && action.to === undefined &&
      expressionEditor(model, action, "compute", { label: "Value", grammar: CALCULATION }),
    !hasOperand && hints.some(Boolean) && h("small", { class: "muted rules-hint" }, hints),
    actionSafetyFields(model, action),
  ];
}

/**
 * @param {FormModel} model
 * @param {"then" | "else"} branch
 * @param {string} kind
 */
function addAction(model, branch, kind) {
  const { rule } = model.value;
  const add = (/** @type {object} */ action) => (rule[branch] = [...rule[branch] ?? [], action]);
  if (kind === "set") return pickTarget(model, branch === "then", (fields, to) => add({ ...fields, to }));
  const [alias] = aliasesOf(rule);
  const initial = { store: alias ? { compute: alias } : { to: 0 }, publish: { payload: alias && `{${alias}}` } }[kind];
  // The default trigger needs a condition, but a computed value is usually wanted for every reading.
  const isComputation = kind === "store" && branch === "then" && !rule.then?.length && !rule.when;
  model.change(() => {
    add({ [kind]: "", ...initial });
    if (isComputation && model.value.trigger === "when") model.value.trigger = "on";
  });
  focusLast(`.rules-${branch} .rules-item`);
}

/**
 * Fills an empty `else` with the opposite of what `then` switches.
 * @param {FormModel} model
 */
function switchBackButton(model) {
  const { rule } = model.value;
  const opposites = /** @type {any[]} */ (rule.then ?? [])
    .filter((action) => action.set && typeof action.to === "boolean" && settableOf(targetRef(action))?.kind === "boolean")
    .map(({ set, device, to }) => ({ set, device, to: !to }));
  const add = () => model.change(() => (rule.else = opposites));
  return opposites.length > 0 && button("Switch back", add, { icon: "plus", small: true });
}

/**
 * @param {FormModel} model
 * @param {"then" | "else"} branch
 * @param {string} title
 */
export function actionsCard(model, branch, title) {
  /** @type {any[]} */
  const actions = model.value.rule[branch] ?? [];
  const remove = (/** @type {number} */ index) =>
    model.change(() => endToggle(model.value.rule, actions.splice(index, 1)[0]));
  const rows = actions.map((action, index) =>
    h("fieldset", { class: "rules-line rules-item", "aria-label": `Action ${index + 1}` },
      actionControls(model, action),
      button("", () => remove(index), { icon: "close", kind: "quiet", label: `Remove action ${index + 1}` })));
  const element = card({ title, class: `rules-${branch}` }, rows,
    row(rows.length === 0 && switchBackButton(model), Object.entries(ACTION_TITLES).map(([kind, text]) =>
      button(text, () => addAction(model, branch, kind), { icon: "plus", small: true }))));
  element.ariaLabel = title;
  return element;
}
