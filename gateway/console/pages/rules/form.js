// Creates or changes a rule. The controls edit the rule's own JSON, so fields that have no control are kept.

import { getIfExists, path, request } from "../../lib/api.js";
import { fill, h } from "../../lib/dom.js";
import { boundFields, formModel, onEdit } from "../../lib/form-model.js";
import { field, form, formDialog, input, textArea } from "../../lib/form.js";
import { asciiWords } from "../../lib/format.js";
import { parseJsonField } from "../../lib/json.js";
import { navigate } from "../../lib/page.js";
import { pluginLink } from "../../lib/plugins.js";
import { RULES, requireChange } from "../../lib/resources.js";
import { ruleTitle } from "../../lib/rules.js";
import { button, card, notice, pageHeader, toast } from "../../lib/ui.js";
import { actionsCard } from "./actions.js";
import { checkLimits } from "./expression.js";
import { loadDevicesOf } from "./names.js";
import { checkRule, safetySection } from "./safety.js";
import { siteBar } from "./site.js";
import { loadSpec, triggerOf } from "./spec.js";
import { savedWarnings } from "./status.js";
import { trialCard } from "./trial.js";
import { elseTitle, triggerCard, withTrigger } from "./triggers.js";
import { valuesCard } from "./values.js";

/** @import { FormModel } from "../../lib/form-model.js" */

const MAX_LABEL_CHARS = 80;
/** Leaves space for a number within the 64 characters of a name. */
const MAX_NAME_CHARS = 56;

/**
 * Derives a free name for the API and the site file. It never changes, so that programs can rely on it.
 * @param {string} label
 */
async function nameFor(label) {
  const derived = asciiWords(label).join("-").toLowerCase().slice(0, MAX_NAME_CHARS) || "rule";
  const base = /^[\w-]+$/.test(label) ? label.slice(0, MAX_NAME_CHARS) : derived;
  for (let number = 1; ; number++) {
    const name = number === 1 ? base : `${base}-${number}`;
    const existing = await getIfExists(RULES + path`/${name}`);
    if (!existing) return name;
    if (ruleTitle(existing) === label) throw new Error(`The rule ${label} already exists. Choose another name.`);
  }
}

/**
 * Returns the rule that the form describes, unless the gateway would accept it and do something else.
 * @param {FormModel} model
 */
function checkedRule(model) {
  const rule = withTrigger(model.value);
  checkLimits(rule);
  if (model.value.trigger === "manual" && triggerOf(rule) !== "manual") {
    throw new Error("A rule that only stores values runs for each reading. Choose another trigger, or add an action.");
  }
  return rule;
}

/** @param {FormModel} model */
function editAsJson(model) {
  formDialog("Edit as JSON", {
    submitText: "Apply to the form",
    async submit({ text }, close) {
      const rule = parseJsonField("The rule", text);
      // The form can show only a well-formed rule.
      await checkRule(model, rule);
      await loadDevicesOf([rule]);
      rule.label ??= model.value.rule.label;
      close();
      model.change(() => Object.assign(model.value, { rule, trigger: triggerOf(rule) }));
    },
  }, field("Rule", textArea("text", JSON.stringify(withTrigger(model.value), null, 2), { rows: 18, required: true }),
    "The fields are those of the site file."));
}

/**
 * @param {FormModel} model
 * @param {HTMLElement} site
 */
function cards(model, site) {
  const { rule } = model.value;
  const rename = onEdit((text) => {
    rule.label = text.trim() || undefined;
    model.store();
  });
  const { name } = model.value;
  const nameInput = input("", rule.label ?? name, { ...rename, required: true, maxlength: MAX_LABEL_CHARS,
    pattern: ".*\\S.*", placeholder: "Such as Fan when hot", autofocus: !name && !rule.label });
  const otherwise = elseTitle(model.value);
  return [
    card({}, h("div", { class: "columns" },
      field("Name", nameInput),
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
  const [site] = await Promise.all([siteBar(signal), loadDevicesOf([rule], signal)]);
  const back = name ? path`#/rules/${name}` : "#/rules";
  const content = h("div", { class: "stack" });
  const trial = h("div");
  const model = formModel("rule", { name, rule, trigger: name ? triggerOf(rule) : "when" }, show);
  const safety = safetySection(model, signal);

  function show() {
    fill(content, cards(model, site), safety.elements());
    trial.hidden = model.value.trigger === "manual";
  }

  async function submit() {
    const edited = checkedRule(model);
    const key = name ?? await nameFor(edited.label);
    const json = { ...edited, label: edited.label === key ? undefined : edited.label };
    const saved = await request("PUT", RULES + path`/${key}`, { json });
    savedWarnings.set(saved.name, saved.warnings);
    toast(`Saved the rule ${ruleTitle(saved)}.`);
    navigate(path`#/rules/${saved.name}`);
  }

  function unsavedRule() {
    if (!element.reportValidity()) throw new Error("Complete the form first.");
    return { name, rule: checkedRule(model) };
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
  // A restored draft can have other devices.
  await loadDevicesOf([model.value.rule], signal);
  show();
  fill(trial, trialCard(unsavedRule, signal, element));
  const title = rule.label ?? name;
  fill(root,
    pageHeader(title ? `Edit ${title}` : "New rule", { parent: [title ?? "Rules", back] }),
    h("div", { class: "stack rules-form" }, element, trial));
}
