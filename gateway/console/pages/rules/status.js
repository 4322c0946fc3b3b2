// Shows the states, timers, firings and warnings of rules.

import { commandBadge } from "../../lib/commands.js";
import { h, isolate } from "../../lib/dom.js";
import { ago, capitalize, dateTime, number } from "../../lib/format.js";
import { pageOf, pagedTable } from "../../lib/table.js";
import { badge, notice } from "../../lib/ui.js";
import { valueText } from "../../lib/values.js";
import { describeEffect } from "./spec.js";

/** @type {Record<string, import("../../lib/ui.js").Tone>} */
const TONES = { active: "good", pending: "info", unknown: "warning", overridden: "warning", failed: "bad" };

/** @type {Record<string, string>} */
const TIMER_TEXTS = {
  for: "Activates",
  postponed: "Postponed change",
  silence: "Counts as silent",
  schedule: "Runs",
  delay: "Delayed action",
  repeat: "Repeats",
  retry: "Tries again",
  refresh: "Sends the value again",
  midnight: "A new day starts",
  clock: "Checks the time",
  plugin: "The plugin runs",
  override: "Resumes",
  maxAge: "A value expires",
};

/** @param {string} name Such as `commandFailed`. */
function inWords(name) {
  return capitalize(name.replace(/[A-Z]/g, " $&").toLowerCase());
}

/** @param {any} status Of a rule, or of one of its instances. */
export function stateBadge({ state, instanceCount, activeCount }) {
  const share = state === "active" && instanceCount > 1 ? `: ${number(activeCount)} of ${number(instanceCount)}` : "";
  return badge(state === "inactive" ? "Watching" : inWords(state) + share, TONES[state]);
}

/** @param {{time: string, reason: string}} [timer] */
export function timerText(timer) {
  return timer && [
    `${TIMER_TEXTS[timer.reason] ?? inWords(timer.reason)} ${ago(timer.time)}`,
    h("small", { class: "detail nowrap" }, dateTime(timer.time)),
  ];
}

/** @param {Record<string, any>} values */
export function valueList(values = {}) {
  const entries = Object.entries(values);
  return entries.length > 0 && h("div", { class: "values" }, entries.map(([alias, value]) => h("span", null,
    h("span", { class: "muted" }, alias), " ", h("strong", null, value === null ? "unknown" : valueText(value)))));
}

/** @param {any} action */
function effectLine(action) {
  return h("div", null, isolate(describeEffect(action)), " ", action.result && commandBadge(action.result),
    action.reason && h("small", { class: "detail" }, action.reason));
}

/**
 * @param {() => any[]} firings
 * @param {() => import("../../lib/dom.js").Child} empty
 */
export function firingTable(firings, empty) {
  const list = pagedTable({
    columns: [
      { title: "Time", cell: ({ time }) => h("span", { class: "nowrap" }, dateTime(time)) },
      { title: "Cause", cell: ({ cause, device }) =>
        [h("span", { class: "nowrap" }, inWords(cause)), h("small", { class: "detail" }, device)] },
      { title: "Values", cell: ({ values }) => valueList(values) },
      { title: "Actions", cell: ({ actions }) => actions.map(effectLine) },
    ],
    load: (page) => pageOf(firings(), page),
    empty,
  });
  list.element.classList.add("rules-firings");
  return list;
}

/** @param {{path: string[], message: string}} issue */
function issueText({ path, message }) {
  const isSentence = path.length === 0 || message.startsWith("the ");
  return isSentence ? capitalize(message) : `${path.join(".")}: ${message}`;
}

/** @param {any[]} warnings */
export function warningNotice(warnings = []) {
  const lines = [...new Set(warnings.map(issueText))].map((text) => h("p", null, text));
  return lines.length > 0 && notice("warning", lines);
}

/** The warnings from saving, by rule. The rule's page shows them once. */
export const savedWarnings = /** @type {Map<string, any[]>} */ (new Map());
