// Edits an expression without code, as rows such as "t is above 30". Other expressions are edited as text.

import { fill, h, uniqueId } from "../../lib/dom.js";
import { onEdit } from "../../lib/form-model.js";
import { input, select, textArea } from "../../lib/form.js";
import { button, row } from "../../lib/ui.js";
import { aliasTitle, isText, knownTexts, stateWords } from "./names.js";
import { aliasesOf, inputAliases, sourceRef } from "./spec.js";
import { aliasUnit } from "./units.js";

/** @import { FormModel } from "../../lib/form-model.js" */
/** @typedef {{join: string, left: string, operator: string, right: string}} Term `right` is as the user types it. */
/** @typedef {{operators: [string, string][], names: string[], canJoin?: boolean}} Grammar */

/** @type {Grammar} */
export const CONDITION = {
  operators: [
    [">", "is above"], ["<", "is below"], [">=", "is at least"], ["<=", "is at most"], ["==", "is"], ["!=", "is not"],
  ],
  names: ["hour", "weekday"],
  canJoin: true,
};
/** @type {Grammar} */
export const CALCULATION = {
  operators: [["", "as it is"], ["-", "minus"], ["+", "plus"], ["*", "times"], ["/", "divided by"]],
  names: [],
};

/** @type {Record<string, string>} */
const REVERSED = { ">": "<", ">=": "<", "<": ">", "<=": ">", "==": "!=", "!=": "==" };
const NUMBER = String.raw`-?(0|[1-9]\d*)(\.\d+)?`;
const TERM = /^(?: (&&|\|\|) )?([A-Za-z_]\w*)(?: (\S+) (.*))?$/;

/**
 * Reads a value whose kind is not known: on, off, a number, or else text.
 * @param {string} text
 */
export function parseLiteral(text) {
  if (/^(on|true|off|false)$/i.test(text)) return /^(on|true)$/i.test(text);
  return new RegExp(`^${NUMBER}$`).test(text) ? Number(text) : text;
}

/** @param {unknown} value */
export function literalText(value) {
  return typeof value === "boolean" ? (value ? "on" : "off") : String(value);
}

/**
 * The pattern of an operand that is written as it is typed. A comparison can have a margin, as in `outside + 2`.
 * @param {Grammar} grammar
 */
function operandPattern({ names, canJoin }) {
  return `${NUMBER}|(${names.join("|")})${canJoin ? String.raw`( ?[+\-] ?\d+(\.\d+)?)?` : ""}`;
}

/**
 * @param {Term[]} terms
 * @param {Grammar} grammar
 */
function toSource(terms, grammar) {
  const verbatim = new RegExp(`^(|"\\w*"|${operandPattern(grammar)})$`);
  return terms.map(({ join, left, operator, right }, index) => {
    const operand = verbatim.test(right) ? right : JSON.stringify(parseLiteral(right));
    return (index > 0 ? ` ${join} ` : "") + left + (operator && ` ${operator} ${operand}`);
  }).join("");
}

/** @param {string} source */
function operandText(source) {
  try {
    const value = JSON.parse(source);
    // Texts such as "off" and "1" keep their quotes.
    const isUnambiguous = typeof value !== "number" && parseLiteral(literalText(value)) === value;
    return isUnambiguous ? literalText(value) : source;
  } catch {
    return source;
  }
}

/**
 * @param {string} source
 * @param {Grammar} grammar
 * @returns {Term[] | null} `null` unless the rows give exactly this source again.
 */
function toTerms(source, grammar) {
  const terms = source.split(/(?= && | \|\| )/).map((part) => {
    const [, join = "&&", left = "", operator = "", right = ""] = TERM.exec(part) ?? [];
    return { join, left, operator, right: operandText(right) };
  });
  const isKnown = terms.every((term) => grammar.operators.some(([operator]) => operator === term.operator));
  return isKnown && toSource(terms, grammar) === source ? terms : null;
}

/**
 * Refuses limits such as "above 30 until above 27". `until` wins, so that rule would never activate.
 * @param {{when?: string, until?: string}} rule
 */
export function checkLimits({ when = "", until = "" }) {
  const [start, end] = [when, until].map((source) => /^(\w+) ([<>])(=?) (-?[\d.]+)$/.exec(source));
  if (!start || !end) return;
  const [, name, direction, orEqual, limit] = start;
  const [, endName, endDirection, endOrEqual, endLimit] = end;
  if (name !== endName || direction !== endDirection) return;
  const margin = (Number(limit) - Number(endLimit)) * (direction === ">" ? 1 : -1);
  if (margin > 0 || (margin === 0 && (endOrEqual || !orEqual))) {
    throw new Error("The rule would never act, because Until holds whenever the condition does. " +
      `Under Until, choose "is ${direction === ">" ? "below" : "above"}".`);
  }
}

/**
 * The words for the on and off of an alias. A rate or a total is a number.
 * @param {any} rule
 * @param {string} name
 */
export function wordsOf(rule, name) {
  const source = rule.values?.[name];
  return source && !(source.rate || source.increase || source.integrate) ? stateWords(sourceRef(source)) : [];
}

/**
 * Whether an alias gives a text or a word, which is not above or below anything.
 * @param {any} rule
 * @param {string} name
 */
const hasText = (rule, name) =>
  rule.values?.[name] && (isText(sourceRef(rule.values[name])) || wordsOf(rule, name).length > 0);

/**
 * @param {Term} term
 * @param {Grammar} grammar
 * @param {boolean} isJoined
 * @param {() => void} store
 * @param {any} rule
 */
function termControls(term, grammar, isJoined, store, rule) {
  const bind = (/** @type {keyof Term} */ part, /** @type {string} */ label) => ({
    "aria-label": label,
    ...onEdit((text) => {
      term[part] = text.trim();
      if (part === "left" && /[<>]/.test(term.operator) && hasText(rule, text)) operator.value = term.operator = "==";
      constrain();
      store();
    }),
  });
  const operator = select("", grammar.operators, term.operator, bind("operator", "Operator"));
  const list = uniqueId();
  const suggestions = h("datalist", { id: list });
  const right = input("", term.right, { ...bind("right", "Second value"), required: true, list });
  const choice = select("", [], "", { ...bind("right", "State"), required: true });
  const unit = h("span", { class: "rules-unit" });

  /** @param {[string, string][]} words */
  function offer(words) {
    choice.hidden = choice.disabled = words.length === 0;
    if (choice.hidden) return;
    // A displayed word in an existing rule never matched, and becomes the state that it stands for.
    const meant = words.find(([, word]) => word.toLowerCase() === term.right.replaceAll('"', "").toLowerCase());
    if (meant && meant[0] !== term.right && !grammar.names.includes(term.right)) {
      [term.right] = meant;
      store();
    }
    const others = grammar.names.filter((name) => name !== term.left && wordsOf(rule, name).length > 0);
    const values = new Set(["", ...words.map(([literal]) => literal), ...others, term.right]);
    const text = (/** @type {string} */ value) => new Map(words).get(value) ?? aliasTitle(rule, value);
    fill(choice, [...values].map((value) => h("option", { value, selected: value === term.right }, text(value))));
  }

  function constrain() {
    const takesText = ["==", "!="].includes(term.operator);
    offer(takesText ? wordsOf(rule, term.left) : []);
    if (right.value.trim() !== term.right) right.value = term.right;
    // Another value has its own unit, and a factor has none.
    const hasUnit = !["", "*", "/"].includes(term.operator) && !grammar.names.includes(term.right);
    unit.textContent = (hasUnit && aliasUnit(rule, term.left)) || "";
    unit.hidden = !unit.textContent;
    right.pattern = takesText ? ".*" : ` *(${operandPattern(grammar)}) *`;
    right.title = right.placeholder = takesText ? "on, off, a number or text" : "A number or a value's name";
    right.hidden = right.disabled = term.operator === "" || !choice.hidden;
    const source = takesText && rule.values?.[term.left];
    const others = grammar.names.filter((name) => name !== term.left);
    fill(suggestions, [...source ? knownTexts(sourceRef(source)) : [], ...others].map((value) =>
      h("option", { value }, aliasTitle(rule, value))));
  }

  constrain();
  /** @type {[string, string][]} */
  const names = [...new Set([...grammar.names, term.left])].map((name) => [name, aliasTitle(rule, name)]);
  return [
    isJoined && select("", [["&&", "and"], ["||", "or"]], term.join, { ...bind("join", "Join"), class: "rules-join" }),
    select("", names, term.left, { ...bind("left", "First value"), class: "rules-wide" }),
    operator,
    right,
    choice,
    unit,
    suggestions,
  ];
}

/**
 * @param {FormModel} model
 * @param {any} object
 * @param {string} key The field of `object` that has the expression.
 * @param {{label: string, grammar: Grammar, optional?: string}} options `optional` says what no expression means.
 */
export function expressionEditor(model, object, key, { label, grammar: base, optional }) {
  const grammar = { ...base, names: [...aliasesOf(model.value.rule), ...base.names] };
  const content = h("div", { class: "stack rules-terms" });
  const write = (/** @type {string} */ source) => {
    object[key] = source || undefined;
    model.store();
  };

  /** A term of `until` starts as the reverse of the condition. */
  function newTerm() {
    /** @type {Partial<Term> | undefined} */
    const condition = key === "until" ? toTerms(object.when ?? "", grammar)?.[0] : undefined;
    const { rule } = model.value;
    const { left = inputAliases(rule)[0] ?? grammar.names[0], operator = hasText(rule, left) ? "==" : ">" } =
      condition ?? {};
    return { join: "&&", left, operator: key === "until" ? REVERSED[operator] : operator, right: "" };
  }

  function showText() {
    const attributes = { "aria-label": "Expression", class: "mono", required: !optional, ...onEdit(write) };
    const names = grammar.names.map((name) => {
      const words = wordsOf(model.value.rule, name);
      const meaning = words.length > 0 ? `true is ${words[0][1]}` : aliasUnit(model.value.rule, name);
      return meaning ? `${name} (${meaning})` : name;
    });
    // An input would drop the line breaks of an expression from a site file.
    fill(content, textArea("", object[key], { rows: 2, ...attributes }),
      h("small", { class: "muted" }, `JavaScript with the names ${names.join(", ")}.`));
  }

  /** @param {Term[]} terms */
  function showRows(terms) {
    const replace = (/** @type {Term[]} */ changed) => model.change(() => write(toSource(changed, grammar)));
    const termRow = (/** @type {Term} */ term, /** @type {number} */ index) => h("div", { class: "rules-line" },
      termControls(term, grammar, index > 0, () => write(toSource(terms, grammar)), model.value.rule),
      (optional || terms.length > 1) && button("", () => replace(terms.filter((other) => other !== term)),
        { icon: "close", kind: "quiet", label: `Remove condition ${index + 1}` }));
    fill(content, terms.map(termRow), row(
      terms.length === 0 && h("span", { class: "muted" }, optional),
      grammar.canJoin && button("Add a condition", () => replace([...terms, newTerm()]), { icon: "plus", small: true }),
      terms.length > 0 && button("Write an expression", showText, { icon: "code", kind: "quiet", small: true })));
  }

  const terms = object[key] ? toTerms(object[key], grammar) : optional ? [] : grammar.canJoin && [newTerm()];
  if (terms) showRows(terms);
  else showText();
  return h("fieldset", null, h("legend", null, label), content);
}
