// Creates or changes a rule. The controls edit the rule's own JSON, so fields that have no control are kept.

import { path, request } from "../../lib/api.js";
import { fill, h } from "../../lib/dom.js";
import { boundFields, formModel, onEdit } from "../../lib/form-model.js";
import { field, form, formDialog, nameField, textArea } from "../../lib/form.js";
import { parseJsonField } from "../../lib/json.js";
import { navigate } from "../../lib/page.js";
import { pluginLink } from "../../lib/plugins.js";
import { RULES, checkIsNew, requireChange } from "../../lib/resources.js";
import { button, card, notice, pageHeader, toast } from "../../lib/ui.js";
import { actionsCard, loadSettables } from "./actions.js";
import { checkLimits } from "./expression.js";
import { checkRule, safetySection } from "./safety.js";
import { siteBar } from "./site.js";
import { loadSpec, triggerOf } from "./spec.js";
import { savedWarnings } from "./status.js";
import { trialCard } from "./trial.js";
import { elseTitle, triggerCard, withTrigger } from "./triggers.js";
import { valuesCard } from "./values.js";

/** @import { FormModel } from "../../lib/form-model.js" */

/** @param {FormModel} model */
function editAsJson(model) {
  formDialog("Edit as JSON", {
    submitText: "Apply to the form",
    async submit({ text }, close) {
      const rule = parseJsonField("The rule", text);
      // The form can show only a well-formed rule.
      await checkRule(model, rule);
      close();
      model.change(() => Object.assign(model.value, { rule, trigger: triggerOf(rule) }));
    },
  }, field("Rule", textArea("text", JSON.stringify(withTrigger(model.value), null, 2), { rows: 18, required: true }),
    "The fields are those of the site file."));
}

/**
 * @param {FormModel} model
 * @param {boolean} isNew
 * @param {HTMLElement} site
 */
function cards(model, isNew, site) {
  const { rule } = model.value;
  const rename = onEdit((name) => {
    model.value.name = name || undefined;
    model.store();
  });
  const otherwise = elseTitle(model.value);
  return [
    card({}, h("div", { class: "columns" },
      isNew && nameField(model.value.name, rename),
      boundFields(model, rule, { description: { label: "Description", example: "Optional" } }))),
    valuesCard(model),
    rule.plugin
      ? notice("info", "The plugin ", pluginLink(rule.plugin), " decides. Edit its settings and actions as JSON.")
      : [
        triggerCard(model, site),
        actionsCard(model, "then", "Then"),
        otherwise && actionsCard(model, "else", otherwise),
      ],
  ];
}

/**
 * @param {import("../../lib/page.js").Page} page
 * @param {string} [name] Of the rule to change.
 */
export async function renderRuleForm({ root, signal }, name) {
  requireChange(RULES);
  const rule = name ? await loadSpec(name, signal) : {};
  const [site] = await Promise.all([siteBar(signal), loadSettables(rule, signal)]);
  const back = name ? path`#/rules/${name}` : "#/rules";
  const content = h("div", { class: "stack" });
  const model = formModel("rule", { name, rule, trigger: name ? triggerOf(rule) : "when" }, show);
  const safety = safetySection(model, signal);

  function show() {
    fill(content, cards(model, !name, site), safety.elements());
  }

  async function submit() {
    checkLimits(withTrigger(model.value));
    if (!name) await checkIsNew(RULES, "rule", model.value.name);
    const saved = await request("PUT", RULES + path`/${model.value.name}`, { json: withTrigger(model.value) });
    savedWarnings.set(saved.name, saved.warnings);
    toast(`Saved the rule ${saved.name}.`);
    navigate(path`#/rules/${saved.name}`);
  }

  function unsavedRule() {
    if (!element.reportValidity()) throw new Error("Complete the form first.");
    checkLimits(withTrigger(model.value));
    return { name: model.value.name, rule: withTrigger(model.value) };
  }

  show();
  const element = form({
    submitText: name ? "Save" : "Create rule",
    draftName: `rule:${name ?? ""}`,
    original: name ? { opened: rule, read: () => loadSpec(name, signal) } : undefined,
    cancel: back,
    actions: button("Edit as JSON", () => editAsJson(model), { icon: "code", kind: "quiet" }),
    submit,
    update() {
      model.sync();
      safety.update();
    },
  }, model.control, content);
  fill(root,
    pageHeader(name ? `Edit ${name}` : "New rule", { parent: [name ?? "Rules", back] }),
    h("div", { class: "stack rules-form" }, element, trialCard(unsavedRule, signal, element)));
}
