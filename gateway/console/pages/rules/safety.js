// Shows and edits a rule's safe state, and how its actions keep their values.

import { path, request } from "../../lib/api.js";
import { fill, h } from "../../lib/dom.js";
import { boundFields, onEdit } from "../../lib/form-model.js";
import { field, folded, select } from "../../lib/form.js";
import { RULES } from "../../lib/resources.js";
import { card, facts } from "../../lib/ui.js";
import { actionsOf, kindOfAction } from "./spec.js";
import { warningNotice } from "./status.js";
import { elseTitle, withTrigger } from "./triggers.js";
import { describeAction } from "./words.js";

/** @import { FieldSpec, FormModel } from "../../lib/form-model.js" */

/** Stands in for the name until the rule is saved. */
const UNNAMED = "new-rule";
const CHECK_DELAY_MS = 400;

/** @type {Record<string, FieldSpec>} */
const SAFE = { safe: { label: "Safe action", type: "boolean", example: "Follow the rule" } };
/** @type {Record<string, Record<string, FieldSpec>>} By the kind of action. */
const ACTION_FIELDS = {
  publish: SAFE,
  set: {
    ...SAFE,
    enforce: { label: "Enforce", type: "boolean", hint: "Undoes manual changes." },
    refresh: { label: "Refresh every", example: "Never", hint: "For equipment that reverts by itself." },
    lease: { label: "Lease", example: "None", hint: "Without the gateway, the device switches back after this." },
  },
};

/**
 * @param {FormModel} model
 * @param {any} action
 */
export function actionSafetyFields(model, action) {
  const specs = ACTION_FIELDS[kindOfAction(action)];
  if (!specs) return null;
  const element = folded("Safety", h("div", { class: "fields" }, boundFields(model, action, specs)));
  element.open = Object.keys(specs).some((key) => action[key]);
  return element;
}

/** @param {any} rule */
const commandsOf = (rule) => actionsOf(rule).filter((action) => kindOfAction(action) in ACTION_FIELDS);

/** @param {any} rule */
const hasCommands = (rule) => commandsOf(rule).length > 0;

/**
 * "None is safer" stands for `safe = false` on each command.
 * @param {FormModel} model
 */
function branchField(model) {
  const { rule } = model.value;
  const commands = commandsOf(rule);
  const current = rule.safe ?? (commands.every(({ safe }) => safe === false) ? "none" : "");
  const choose = (/** @type {string} */ choice) => model.change(() => {
    rule.safe = choice && choice !== "none" ? choice : undefined;
    if (![choice, current].includes("none")) return;
    for (const action of commands) action.safe = choice === "none" ? false : undefined;
  });
  /** @type {[string, string][]} */
  const branches =
    [["", "Not declared"], ["none", "None is safer"], ["then", "Then"], ["else", elseTitle(model.value) || "Otherwise"]];
  const hint = "Its commands are repeated until they arrive, and no limit drops them.";
  return field("Safe branch", select("", branches, current, onEdit(choose)), hint);
}

/**
 * @param {any} rule
 * @param {{declared: boolean, branch?: string, actions: string[]}} [safe] As the gateway reports it.
 */
export function safeStateText(rule, safe) {
  if (!safe) return hasCommands(rule) && "None";
  // A path is `else[0]` or `actions.NAME`.
  const actions = safe.actions.map((name) => {
    const [, list, index, key] = /^(\w+)(?:\[(\d+)\]|\.(.*))$/.exec(name) ?? [];
    return h("div", null, describeAction(rule[list][index ?? key], rule));
  });
  const origin = safe.declared ? "Declared." : "Guessed, because the rule declares none.";
  return [actions, h("small", { class: "detail" }, origin, safe.branch && ` The safe branch is “${safe.branch}”.`)];
}

/**
 * Has the gateway check a rule without storing it.
 * @param {FormModel} model
 * @param {any} rule
 * @param {AbortSignal} [signal]
 */
export function checkRule(model, rule, signal) {
  return request("PUT", RULES + path`/${model.value.name ?? UNNAMED}`, { json: rule, query: { dryRun: true }, signal });
}

/**
 * The end of the form. It shows what the gateway makes of the rule while the user edits it.
 * @param {FormModel} model
 * @param {AbortSignal} signal
 */
export function safetySection(model, signal) {
  const [safeState, warnings] = [h("div"), h("div")];
  warnings.hidden = true;
  let checkedText = "";
  let timer = 0;

  async function check() {
    const text = checkedText;
    const rule = withTrigger(model.value);
    // A rule is invalid until the form is complete. Saving it shows why.
    const result = await checkRule(model, rule, signal).catch(() => null);
    if (text !== checkedText) return;
    fill(safeState, result && facts([["Safe actions", safeStateText(rule, result.safe)]]));
    fill(warnings, warningNotice(result?.warnings, rule));
    warnings.hidden = !warnings.firstChild;
  }

  return {
    elements() {
      const { rule } = model.value;
      return [
        ((hasCommands(rule) && model.value.trigger !== "manual") || rule.safe) &&
          card({ title: "Safe state" }, !rule.plugin && h("div", { class: "fields" }, branchField(model)), safeState),
        warnings,
      ];
    },
    update() {
      if (model.control.value === checkedText) return;
      checkedText = model.control.value;
      clearTimeout(timer);
      timer = setTimeout(check, CHECK_DELAY_MS);
    },
  };
}
