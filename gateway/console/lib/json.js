// Reads, compares and shows JSON without losing the digits of long numbers.

import { h } from "./dom.js";

/** JavaScript's numbers hold this many digits exactly. */
const EXACT_DIGITS = 15;
const MAX_INDENT = 16;
export const JSON_TOKEN = /"(?:[^"\\]|\\.)*"(?:\s*:)?|\{\s*\}|\[\s*\]|[{}[\],]|[^\s{}[\],"]+/g;

/** The fields that most measurements, events and alarms have. */
export const STANDARD_FIELDS = ["id", "self", "source", "time", "type", "creationTime", "lastUpdated"];

/**
 * Parses JSON so that `JSON.stringify` restores long numbers, such as serial numbers, in browsers that support this.
 * @param {string} text
 * @returns {any}
 */
export function parseExactly(text) {
  return JSON.parse(text, (_, value, /** @type {any} */ { source = "" } = {}) => {
    const mayBeRounded = typeof value === "number" && (source.length > EXACT_DIGITS || !Number.isFinite(value));
    return mayBeRounded && source && source !== String(value) ? /** @type {any} */ (JSON).rawJSON(source) : value;
  });
}

/**
 * Parses a form field that holds JSON.
 * @param {string} label Names the field in the error.
 * @param {string} text
 * @returns {any} `undefined` if the field is blank.
 */
export function parseJsonField(label, text) {
  try {
    return text.trim() === "" ? undefined : parseExactly(text);
  } catch (cause) {
    throw new Error(`${label} is not valid JSON: ${/** @type {Error} */ (cause).message}`, { cause });
  }
}

/**
 * Compares JSON values, including the order of their fields.
 * @param {unknown} a
 * @param {unknown} b
 */
export function isSameJson(a, b) {
  return JSON.stringify(a) === JSON.stringify(b);
}

/**
 * An object as JSON, without the standard fields, which would fill a preview.
 * @param {unknown} body
 */
export function ownFieldsText(body) {
  return JSON.stringify(body, (key, value) => (STANDARD_FIELDS.includes(key) ? undefined : value));
}

/**
 * Indents and colours the tokens of valid JSON. Parsing it would round large numbers and drop repeated names.
 * @param {string} text
 */
export function indentJson(text) {
  let depth = 0;
  const newLine = (/** @type {number} */ change) => `\n${"  ".repeat(Math.min((depth += change), MAX_INDENT))}`;
  return (text.match(JSON_TOKEN) ?? []).flatMap((token) => {
    if (token === "{" || token === "[") return token + newLine(1);
    if (token === "}" || token === "]") return newLine(-1) + token;
    if (token === ",") return token + newLine(0);
    if (token.endsWith(":")) return [h("span", null, token.slice(0, -1).trimEnd()), ": "];
    return h("span", { class: token.startsWith('"') ? "json-string" : "json-literal" }, token);
  });
}
