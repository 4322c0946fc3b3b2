// The part of the form with the values that a rule reads.

import { h } from "../../lib/dom.js";
import { boundFields, onEdit } from "../../lib/form-model.js";
import { field, select } from "../../lib/form.js";
import { asciiWords } from "../../lib/format.js";
import { button, card, muted } from "../../lib/ui.js";
import { aliasTitle, deviceTitle, valueLabel, valueTitle } from "./names.js";
import { pickValue, pickerField } from "./picker.js";
import { aliasesOf, refFields, sourceRef } from "./spec.js";
import { rememberUnit } from "./units.js";

/** @import { FormModel } from "../../lib/form-model.js" */

const MAX_PART_CHARS = 28;
/** @type {[field: string, text: string][]} */
const USES = [
  ["", "Latest reading"],
  ["rate", "Rate of change"],
  ["increase", "Increase today"],
  ["integrate", "Times hours today (W to Wh)"],
];

/**
 * Adds a value to a rule. Its alias has two parts, so it is never a keyword of JavaScript.
 * @param {any} rule
 * @param {import("./spec.js").ValueRef} ref
 * @param {string} [unit] The one that the user has seen.
 */
export function addValue(rule, ref, unit) {
  rememberUnit(rule, ref, unit);
  const parts = [ref.device === "*" ? "device" : deviceTitle(ref.device), valueLabel(ref)];
  const name = parts.map((part) => asciiWords(part).join("_").slice(0, MAX_PART_CHARS)).join("_").toLowerCase()
    .replace(/^[\d_]/, "v$&");
  let alias = name;
  for (let number = 2; aliasesOf(rule).includes(alias); number++) alias = `${name}_${number}`;
  rule.values = { ...rule.values, [alias]: simplify(refFields("value", ref)) };
  return alias;
}

/** @param {any} source */
function simplify(source) {
  return Object.values(source).filter((value) => value !== undefined).length === 1 ? source.value : source;
}

/**
 * @param {FormModel} model
 * @param {string} alias
 */
function valueRow(model, alias) {
  const { rule } = model.value;
  const source = typeof rule.values[alias] === "string" ? { value: rule.values[alias] } : rule.values[alias];
  const [use] = USES.find(([name]) => source[name]) ?? USES[0];
  const update = (/** @type {object} */ fields) =>
    model.change(() => (rule.values[alias] = simplify({ ...source, ...fields })));
  const changeUse = (/** @type {string} */ name) =>
    update({ [use]: undefined, ...(name && { [name]: name === "rate" ? "10m" : "day" }) });
  const remove = () => model.change(() => {
    delete rule.values[alias];
    rule.on &&= [rule.on].flat().filter((other) => other !== alias);
  });
  const title = aliasTitle(rule, alias);
  return h("fieldset", { class: "rules-line rules-item", "aria-label": title },
    pickerField("Value", valueTitle(sourceRef(source)),
      () => pickValue(false, true, (ref, _, described) => {
        rememberUnit(rule, ref, described?.unit);
        update(refFields("value", ref));
      })),
    field("Use", select("", USES, use, onEdit(changeUse))),
    use === "rate" && boundFields(model, source, { rate: { label: "Per", required: true } }),
    button("", remove, { icon: "close", kind: "quiet", label: `Remove ${title}` }));
}

/** @param {FormModel} model */
export function valuesCard(model) {
  const { rule } = model.value;
  const add = () =>
    pickValue(false, true, (ref, _, described) => model.change(() => addValue(rule, ref, described?.unit)));
  const rows = aliasesOf(rule).map((alias) => valueRow(model, alias));
  return card({ title: "Values", actions: button("Add a value", add, { icon: "plus", small: true }) },
    rows.length > 0 ? rows : muted("The readings that the rule uses. A schedule or a scene needs none."));
}
