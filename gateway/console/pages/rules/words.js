// Describes a rule in words, with the names of its devices and values.

import { CONDITION, wordsOf } from "./expression.js";
import { aliasTitle, valueTitle, valueWord } from "./names.js";
import { aliasesOf, kindOfAction, parseRef, targetRef, toggledAlias, triggerOf } from "./spec.js";
import { aliasUnit, unitOf } from "./units.js";

/** A quoted text, which stays as it is; a name; or an operator between spaces. */
const TOKEN = /"(?:\\.|[^"\\])*"|'(?:\\.|[^'\\])*'|(?<![.\w])!?[A-Za-z_]\w*|(?<= )(?:[<>=!]=?|&&|\|\|)(?= )/g;
/** An alias that is compared with a number, or with on or off, and with nothing more. */
const COMPARISON = /(?<=^|&& |\|\| )([A-Za-z_]\w*) ([<>]=?|[=!]=) (-?[\d.]+|true|false)(?=$| &&| \|\|)/;
const COMPARISON_OR_TOKEN = new RegExp(`${COMPARISON.source}|${TOKEN.source}`, "g");
const OPERATOR_WORDS = new Map([...CONDITION.operators, ["&&", "and"], ["||", "or"]]);

/**
 * @param {string} source
 * @param {any} rule
 */
function describeExpression(source, rule) {
  return source.replace(COMPARISON_OR_TOKEN, (token, name, operator, operand) => {
    if (name) {
      const isState = operand === "true" || operand === "false";
      const word = isState && wordsOf(rule, name)[operand === "true" ? 0 : 1]?.[1];
      const right = [word || operand, !isState && aliasUnit(rule, name)].filter(Boolean).join(" ");
      return `${aliasTitle(rule, name)} ${OPERATOR_WORDS.get(operator)} ${right}`;
    }
    const alias = token.replace(/^!/, "");
    if (!aliasesOf(rule).includes(alias)) return OPERATOR_WORDS.get(token) ?? token;
    return (alias === token ? "" : "not ") + aliasTitle(rule, alias);
  });
}

/** @param {any} rule */
export function describeTrigger(rule) {
  const trigger = triggerOf(rule);
  const values = [rule.on ?? aliasesOf(rule)].flat().map((alias) => aliasTitle(rule, alias)).join(" or ");
  const when = rule.when && describeExpression(rule.when, rule);
  const start = {
    when: `When ${when}`,
    on: `When ${values} arrives`,
    silent: `When ${values} is silent for ${rule.silent}`,
    at: `At ${rule.at}`,
    every: `Every ${rule.every}`,
    manual: "By hand",
  }[trigger];
  return [
    start,
    rule.days && ` on ${rule.days.join(", ")}`,
    trigger !== "when" && when && `, if ${when}`,
    rule.for && ` for ${rule.for}`,
    rule.until && `, until ${describeExpression(rule.until, rule)}`,
  ].filter(Boolean).join("");
}

/**
 * @param {{kind: string, target?: string, value?: any}} action As in a firing.
 * @param {import("./spec.js").ValueRef} [ref] The target, if it is a value.
 */
export function describeEffect({ kind, target = "", value = "" }, ref = parseRef(target)) {
  const text = valueWord(ref, value);
  return {
    set: `Set ${valueTitle(ref)} to ${text}`,
    store: `Store ${text} as ${valueTitle(ref)}`,
    publish: `Publish ${text} on ${target}`,
    alarm: `Alarm: ${text}`,
    clearAlarm: "Clear the alarm",
    event: `Event: ${text}`,
  }[kind] ?? kind;
}

/**
 * @param {any} action As in a rule.
 * @param {any} rule
 */
export function describeAction(action, rule) {
  const kind = kindOfAction(action);
  const { to, compute, payload, alarm, event, after, enforce, refresh, lease } = action;
  const ref = kind === "set" || kind === "store" ? targetRef(action) : undefined;
  const computed = toggledAlias(rule, action) ? "the opposite" : compute && describeExpression(compute, rule);
  const value = kind === "publish" ? payload : to ?? computed ?? alarm ?? event ?? "the plugin's value";
  const unit = ref && kind === "set" && typeof to === "number" && unitOf(rule, ref);
  const text = describeEffect({ kind, target: action[kind], value }, ref) + (unit ? ` ${unit}` : "");
  const upkeep = [enforce && "enforced", refresh && `refreshed every ${refresh}`, lease && `with a lease of ${lease}`];
  return [text, after && `after ${after}`, ...upkeep].filter(Boolean).join(", ");
}
