// Shows the payload of an MQTT message as JSON, text or hex.

import { h } from "../../lib/dom.js";

/**
 * The last message of a topic, as the gateway renders it.
 * @typedef {object} Message
 * @property {string} topic
 * @property {string} time
 * @property {string} [clientId]
 * @property {number} qos
 * @property {boolean} retained
 * @property {number} bytes
 * @property {boolean} truncated
 * @property {string} [payload]
 * @property {string} [payloadBase64]
 */

const PREVIEW_CHARS = 160;
const HEX_COLUMNS = 8;
const MAX_INDENT = 16;
const JSON_TOKEN = /"(?:[^"\\]|\\.)*"(?:\s*:)?|\{\s*\}|\[\s*\]|[{}[\],]|[^\s{}[\],"]+/g;

/** @param {Message} message */
function toBytes({ payload, payloadBase64 = "" }) {
  if (payload !== undefined) return [...new TextEncoder().encode(payload)];
  return Array.from(atob(payloadBase64), (character) => character.charCodeAt(0));
}

/** @param {number[]} bytes */
function toHex(bytes) {
  return bytes.map((byte) => byte.toString(16).padStart(2, "0")).join(" ");
}

/**
 * @param {Message} message
 * @param {Message | undefined} other
 */
export function isSame(message, other) {
  return message.time === other?.time && message.payload === other.payload
    && message.payloadBase64 === other.payloadBase64;
}

/**
 * The start of the payload, for one line.
 * @param {Message} message
 */
export function preview(message) {
  if (message.bytes === 0) return "(empty)";
  return message.payload?.slice(0, PREVIEW_CHARS) ?? toHex(toBytes(message).slice(0, PREVIEW_CHARS / 4));
}

/**
 * The views that suit the payload, the best one first.
 * @param {Message} message
 */
export function viewsOf({ payload, truncated }) {
  if (payload === undefined) return ["Hex"];
  try {
    JSON.parse(payload);
    return truncated ? ["Text", "Hex"] : ["JSON", "Text", "Hex"];
  } catch {
    return ["Text", "Hex"];
  }
}

/**
 * The values that differ from the previous message, if both are JSON with the same fields. Otherwise, the preview.
 * @param {Message} message
 * @param {Message | undefined} previous
 */
export function describeChange(message, previous) {
  if (!previous || [message, previous].some((one) => viewsOf(one)[0] !== "JSON")) return preview(message);
  const [tokens, before] = [message, previous].map(({ payload }) => [...(payload?.match(JSON_TOKEN) ?? [])]);
  const isValue = (/** @type {number} */ index) => tokens[index - 1]?.endsWith(":") && !/^[{[]/.test(tokens[index]);
  const changed = [...tokens.keys()].filter((index) => tokens[index] !== before[index]);
  if (tokens.length !== before.length || changed.length === 0 || !changed.every(isValue)) return preview(message);
  const text = changed.map((index) => `${tokens[index - 1]} ${tokens[index]}`).join(", ");
  return `… ${text.slice(0, PREVIEW_CHARS)}`;
}

/**
 * Indents the tokens of valid JSON. Parsing it would round large numbers and drop repeated names.
 * @param {string} text
 */
function indentJson(text) {
  let depth = 0;
  const newLine = (/** @type {number} */ change) => `\n${"  ".repeat(Math.min((depth += change), MAX_INDENT))}`;
  return (text.match(JSON_TOKEN) ?? []).flatMap((token) => {
    if (token === "{" || token === "[") return token + newLine(1);
    if (token === "}" || token === "]") return newLine(-1) + token;
    if (token === ",") return token + newLine(0);
    if (token.endsWith(":")) return [h("span", null, token.slice(0, -1).trimEnd()), ": "];
    return h("span", { class: token.startsWith('"') ? "explorer-string" : "explorer-literal" }, token);
  });
}

/** @param {number[]} bytes */
function hexDump(bytes) {
  const lines = [];
  for (let offset = 0; offset < bytes.length; offset += HEX_COLUMNS) {
    const row = bytes.slice(offset, offset + HEX_COLUMNS);
    const text = String.fromCharCode(...row).replace(/[^ -~]/g, ".");
    lines.push(`${offset.toString(16).padStart(4, "0")}  ${toHex(row).padEnd(3 * HEX_COLUMNS)} ${text}`);
  }
  return lines.join("\n");
}

/**
 * @param {Message} message
 * @param {string} view One of `viewsOf(message)`.
 */
export function formatPayload(message, view) {
  if (view === "Hex") return hexDump(toBytes(message));
  return view === "JSON" ? indentJson(message.payload ?? "") : message.payload;
}
