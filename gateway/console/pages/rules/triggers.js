// The part of the form that says when a rule acts.
//
// The form's model keeps the fields of all triggers, so that a user can try another one and come back.

import { h } from "../../lib/dom.js";
import { boundFields, onEdit } from "../../lib/form-model.js";
import { checkbox, field, folded, select } from "../../lib/form.js";
import { card, muted } from "../../lib/ui.js";
import { CONDITION, expressionEditor } from "./expression.js";
import { aliasTitle, isPress, isText } from "./names.js";
import { aliasesOf, inputAliases, kindOfAction, mentions, sourceRef } from "./spec.js";
import { withUnits } from "./units.js";

/** @import { FieldSpec, FormModel } from "../../lib/form-model.js" */
/** @typedef {Record<string, FieldSpec & {only?: string[]}>} TriggerFields `only` lists the triggers that have it. */

/** @type {[string, string][]} */
const TRIGGERS = [
  ["when", "A condition holds"],
  ["on", "A value arrives"],
  ["silent", "A device falls silent"],
  ["at", "A time of day"],
  ["every", "An interval"],
  ["manual", "By hand, as a scene"],
];
const AUTOMATIC = ["when", "on", "silent", "at", "every"];
const WITH_STATE = ["when", "silent"];
const STATE_FIELDS = ["until", "for", "times", "minOn", "minOff", "repeat", "onUnknown"];
const DURATION = "Such as 30s, 2m or 1h.";

/** @type {TriggerFields} */
const MAIN_FIELDS = {
  for: { label: "For at least", only: ["when"], example: "Act at once", hint: DURATION },
  silent: { label: "Silent for", only: ["silent"], required: true, hint: DURATION },
  at: { label: "Time", only: ["at"], required: true, hint: "Such as 07:00, sunrise or sunset-30m." },
  days: { label: "Days", only: ["at"], type: "list", example: "Every day", hint: "Such as mon-fri, sun." },
  every: { label: "Every", only: ["every"], required: true, hint: DURATION },
};

/** @type {TriggerFields} */
const OPTIONS = {
  times: { label: "Readings in a row", only: ["when"], type: "number", example: "1" },
  earliest: { label: "Not before", only: ["at"], hint: "For sunrise and sunset, such as 06:30." },
  latest: { label: "Not after", only: ["at"] },
  minOn: { label: "Shortest time active", only: WITH_STATE, hint: DURATION },
  minOff: { label: "Shortest time cleared", only: WITH_STATE },
  cooldown: { label: "Act at most every" },
  repeat: { label: "Repeat every", only: WITH_STATE, hint: "Until it clears. Acknowledging never stops a set." },
  manualOverride: { label: "Suspend after manual change for", only: AUTOMATIC },
  maxAge: { label: "Values expire after", example: "When stale" },
  onUnknown: { label: "If a value has expired", only: ["when"], hint: "By default, a declared safe state applies.",
    type: [["", "Default"], ["keep", "Keep the state"], ["else", "Clear the rule"], ["then", "Activate the rule"]] },
};

/**
 * @param {TriggerFields} fields
 * @param {string} trigger
 */
function fieldsFor(fields, trigger) {
  return Object.fromEntries(Object.entries(fields).filter(([, { only }]) => only?.includes(trigger) ?? true));
}

/**
 * @param {any} rule
 * @returns {[string, string][]}
 */
export function optionFacts(rule) {
  return Object.entries(OPTIONS).map(([key, { label, type }]) =>
    [label, Array.isArray(type) ? type.find(([value]) => value === rule[key])?.[1] : rule[key]]);
}

/**
 * The title of the rule's `else`, if it can have one.
 * @param {{rule: any, trigger: string}} edited
 */
export function elseTitle({ rule, trigger }) {
  if (WITH_STATE.includes(trigger)) return "When it clears";
  return trigger !== "manual" && (rule.when || rule.else?.length > 0) && "Otherwise";
}

/** @param {{rule: any, trigger: string}} edited */
function canBeRun({ rule, trigger }) {
  const hasInstances = Object.values(rule.values ?? {}).some((source) => sourceRef(source).device === "*");
  return !WITH_STATE.includes(trigger) && !hasInstances;
}

/** @param {FormModel} model */
function pinChoice(model) {
  const { rule, trigger } = model.value;
  const byDefault = trigger === "manual";
  const isPinned = rule.pinned ?? byDefault;
  const toggle = () => model.change(() => (rule.pinned = isPinned === byDefault ? !isPinned : undefined));
  return checkbox("", "Show a button on Home that runs it", isPinned, onEdit(toggle));
}

/**
 * The buttons in the condition. In a rule that toggles, any text counts as one.
 * @param {any} rule
 */
function pressAliases(rule) {
  const inputs = inputAliases(rule);
  const tested = (/** @type {typeof isPress} */ isKind) =>
    inputs.filter((alias) => mentions(rule.when, alias) && isKind(sourceRef(rule.values[alias])));
  const presses = tested(isPress);
  return presses.length === 0 && inputs.length < aliasesOf(rule).length ? tested(isText) : presses;
}

/**
 * The default of `on`. With a button, another value's report would repeat the last press.
 * @param {any} rule
 */
function defaultArrivals(rule) {
  const presses = pressAliases(rule);
  return presses.length > 0 ? presses : inputAliases(rule);
}

/**
 * The rule as it is saved: without the fields of other triggers, and with its units.
 * @param {{rule: any, trigger: string}} edited
 * @returns {any}
 */
export function withTrigger({ rule, trigger }) {
  if (rule.plugin) return withUnits(rule);
  // Each press sends the same text, so a condition alone would act only on the first.
  if (trigger === "when" && pressAliases(rule).length > 0 && !STATE_FIELDS.some((key) => rule[key])) {
    return withTrigger({ rule: { ...rule, on: undefined }, trigger: "on" });
  }
  const spec = { ...rule };
  const fields = { ...MAIN_FIELDS, ...OPTIONS, until: { only: ["when"] }, on: { only: ["on"] } };
  for (const [key, { only }] of Object.entries(fields)) {
    if (only && !only.includes(trigger)) delete spec[key];
  }
  if (trigger === "silent" || trigger === "manual") delete spec.when;
  if (trigger === "manual") delete spec.else;
  if (!canBeRun({ rule, trigger })) delete spec.pinned;
  const impliesOn = !rule.when && rule.then?.every((/** @type {any} */ action) => kindOfAction(action) === "store");
  if (trigger === "on" && !impliesOn) spec.on ??= defaultArrivals(rule);
  return withUnits(spec);
}

/** @param {FormModel} model */
function arrivalChoices(model) {
  const { rule } = model.value;
  const chosen = [rule.on ?? defaultArrivals(rule)].flat();
  const offered = aliasesOf(rule).filter((alias) => [...chosen, ...inputAliases(rule)].includes(alias));
  return h("fieldset", null, h("legend", null, "On each report of"), offered.map((alias) => {
    const isChosen = chosen.includes(alias);
    const toggled = isChosen ? chosen.filter((other) => other !== alias) : [...chosen, alias];
    return checkbox("", aliasTitle(rule, alias), isChosen, onEdit(() => model.change(() => (rule.on = toggled))));
  }));
}

/**
 * @param {FormModel} model
 * @param {HTMLElement} site Shows the time zone.
 */
export function triggerCard(model, site) {
  const { rule, trigger } = model.value;
  const condition = (/** @type {string} */ key, /** @type {string} */ label, optional = "") =>
    expressionEditor(model, rule, key, { label, grammar: CONDITION, optional: optional || undefined });
  const choice = select("", TRIGGERS, trigger, onEdit((name) => model.change(() => (model.value.trigger = name))));
  const options = fieldsFor(OPTIONS, trigger);
  const more = folded("More settings", h("div", { class: "fields" }, boundFields(model, rule, options)));
  more.open = Object.keys(options).some((key) => rule[key]);
  const lacksValue = aliasesOf(rule).length === 0 && !rule.when && !["at", "every", "manual"].includes(trigger);
  return card({ title: "When" },
    h("div", { class: "fields" }, field("Trigger", choice), boundFields(model, rule, fieldsFor(MAIN_FIELDS, trigger))),
    lacksValue ? muted("This trigger needs a value. Add one above.") : [
      trigger === "at" && site,
      trigger === "on" && arrivalChoices(model),
      trigger === "when" && [condition("when", "Condition"), condition("until", "Until", "It no longer holds.")],
      trigger === "when" && Object.values(rule.values ?? {}).map(sourceRef).some(isPress) &&
        muted("A condition on a button acts on every press, unless it has Until or a duration."),
      !WITH_STATE.includes(trigger) && trigger !== "manual" && condition("when", "Only if", "Always."),
      canBeRun(model.value) && pinChoice(model),
    ],
    more);
}
