// Names and runs rules, on any page.

import { get, path, request } from "./api.js";
import { h } from "./dom.js";
import { ROLES, RULES } from "./resources.js";
import { hasRole } from "./session.js";
import { toast } from "./ui.js";

/** The gateway refuses a second run within this time. */
const DOUBLE_TAP_MS = 1000;
const LABEL_REFRESH_MS = 60_000;

/** @type {Map<string, {text: string, loaded: Promise<unknown>, due: number}>} By the name of the rule. */
const labels = new Map();

/** @param {{name: string, label?: string}} rule */
export const ruleTitle = ({ name, label }) => label ?? name;

/**
 * Shows the label of a rule as soon as it is loaded. A deleted rule, and one that the user may not read, keep the name.
 * @param {string} name
 */
export function ruleLabel(name) {
  const label = labels.get(name) ?? { text: name, loaded: Promise.resolve(), due: 0 };
  labels.set(name, label);
  if (label.due < Date.now() && hasRole(...ROLES[RULES])) {
    label.due = Date.now() + LABEL_REFRESH_MS;
    label.loaded = get(RULES + path`/${name}`).then((rule) => (label.text = ruleTitle(rule)), () => {});
  }
  const element = h("bdi", null, label.text);
  void label.loaded.then(() => (element.textContent = label.text));
  return element;
}

/** @type {Set<string>} The rules that have just been run. A list may replace their buttons meanwhile. */
const running = new Set();

/**
 * Runs a rule. Its commands can still fail afterwards. A double tap runs it once.
 * @param {{name: string, label?: string}} rule
 */
export async function runRule(rule) {
  if (running.has(rule.name)) return;
  running.add(rule.name);
  const { firing, recorded } = await request("POST", RULES + path`/${rule.name}/run`)
    .finally(() => setTimeout(() => running.delete(rule.name), DOUBLE_TAP_MS));
  const failed = /** @type {any[]} */ (firing.actions).find(({ result }) => result === "failed");
  const title = `“${ruleTitle(rule)}”`;
  if (failed) toast(`An action of ${title} has failed: ${failed.reason}`, "bad");
  else if (recorded) toast(`Started ${title}.`, "info");
  else toast(`Started ${title}, but that is not recorded, because the store is failing or full.`, "warning");
}
