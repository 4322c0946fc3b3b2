// Shows the states, timers, firings and warnings of rules, and their controls.

import { path, request } from "../../lib/api.js";
import { commandBadge } from "../../lib/commands.js";
import { h, isolate } from "../../lib/dom.js";
import { ago, capitalize, dateTime, number } from "../../lib/format.js";
import { RULES } from "../../lib/resources.js";
import { ruleTitle, runRule } from "../../lib/rules.js";
import { pageOf, pagedTable } from "../../lib/table.js";
import { badge, button, notice } from "../../lib/ui.js";
import { aliasTitle, deviceTitle, loadDevices, valueWord, withNames } from "./names.js";
import { loadSpec, sourceRef } from "./spec.js";
import { aliasUnit } from "./units.js";
import { describeEffect } from "./words.js";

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
export function stateBadge({ state, problem, instanceCount, activeCount }) {
  if (problem) return badge("Failing", "bad");
  const share = state === "active" && instanceCount > 1 ? `: ${number(activeCount)} of ${number(instanceCount)}` : "";
  return badge(state === "inactive" ? "Watching" : inWords(state) + share, TONES[state]);
}

/**
 * The switch that enables a rule.
 * @param {any} rule
 * @param {() => Promise<unknown>} refresh
 */
export function enableSwitch(rule, refresh) {
  /** @type {HTMLElement} */
  const toggle = button("", async () => {
    const enabled = toggle.ariaChecked !== "true";
    await request("PUT", RULES + path`/${rule.name}`, { json: { ...(await loadSpec(rule.name)), enabled } });
    await refresh();
  }, { label: `Enable ${ruleTitle(rule)}` });
  const ariaChecked = String(rule.enabled !== false);
  return Object.assign(toggle, { role: "switch", className: "devices-switch", ariaChecked });
}

/**
 * @param {any} rule
 * @param {() => Promise<unknown>} refresh
 */
export function runButton(rule, refresh) {
  const options = { icon: /** @type {const} */ ("play"), label: `Run ${ruleTitle(rule)}` };
  return rule.status.runnable && button("Run", () => runRule(rule).then(refresh), options);
}

/** @param {{time: string, reason: string}} [timer] */
export function timerText(timer) {
  return timer && [
    `${TIMER_TEXTS[timer.reason] ?? inWords(timer.reason)} ${ago(timer.time)}`,
    h("small", { class: "detail nowrap" }, dateTime(timer.time)),
  ];
}

/**
 * @param {any} rule
 * @param {Record<string, any>} values
 */
export function valueList(rule, values = {}) {
  const entries = Object.entries(values);
  // A firing can be older than the rule's aliases.
  const word = (/** @type {string} */ alias) => [
    valueWord(sourceRef(rule.values?.[alias] ?? ""), values[alias]),
    typeof values[alias] === "number" && aliasUnit(rule, alias),
  ].filter(Boolean).join(" ");
  return entries.length > 0 && h("div", { class: "values" }, entries.map(([alias, value]) => h("span", null,
    h("span", { class: "muted" }, aliasTitle(rule, alias)), " ",
    h("strong", null, value === null ? "unknown" : word(alias)))));
}

/** @param {any} action */
function effectLine(action) {
  return h("div", null, isolate(describeEffect(action)), " ", action.result && commandBadge(action.result),
    action.reason && h("small", { class: "detail" }, action.reason));
}

/**
 * A page of instances or firings, once the names of their devices are known.
 * @param {any[]} rows
 * @param {number} page
 */
export async function pageWithDevices(rows, page) {
  const shown = pageOf(rows, page);
  await loadDevices(shown.rows.map(({ device }) => device));
  return shown;
}

/**
 * @param {() => any} rule
 * @param {() => any[]} firings
 * @param {() => import("../../lib/dom.js").Child} empty
 */
export function firingTable(rule, firings, empty) {
  const list = pagedTable({
    columns: [
      { title: "Time", cell: ({ time }) => h("span", { class: "nowrap" }, dateTime(time)) },
      { title: "Cause", cell: ({ cause, device, user }) => [
        h("span", { class: "nowrap" }, user ? "Run by hand" : inWords(cause)),
        h("small", { class: "detail" }, device ? deviceTitle(device) : user),
      ] },
      { title: "Values", cell: ({ values }) => valueList(rule(), values) },
      { title: "Actions", cell: ({ actions }) => actions.map(effectLine) },
    ],
    load: (page) => pageWithDevices(firings(), page),
    empty,
  });
  list.element.classList.add("rules-firings");
  return list;
}

/** @param {{path: string[], message: string}} issue */
function issueText({ path: field, message }) {
  // The gateway's advice is for the site file.
  const text = message.replace(/declare it with `safe`.*/, "choose a safe branch, or “None is safer”.");
  const isSentence = field.length === 0 || message.startsWith("the ");
  return isSentence ? capitalize(text) : `${field.join(".")}: ${text}`;
}

/**
 * @param {any[] | undefined} warnings
 * @param {any} [rule]
 */
export function warningNotice(warnings, rule) {
  const lines = [...new Set(warnings?.map(issueText))].map((text) => h("p", null, withNames(text, rule ?? {})));
  return lines.length > 0 && notice("warning", lines);
}

/** The warnings from saving, by rule. The rule's page shows them once. */
export const savedWarnings = /** @type {Map<string, any[]>} */ (new Map());
