// Shows payloads as JSON, text or hexadecimal bytes.

import { h } from "./dom.js";
import { bytes, shorten } from "./format.js";
import { indentJson } from "./json.js";
import { button, code, copyable, facts, infoDialog } from "./ui.js";

/** @import { Child } from "./dom.js" */
/** @typedef {{payload?: string, payloadBase64?: string, truncated?: boolean}} Payload */

const PREVIEW_CHARS = 160;
const HEX_COLUMNS = 8;

/** @param {Payload} message */
function toBytes({ payload, payloadBase64 = "" }) {
  if (payload !== undefined) return [...new TextEncoder().encode(payload)];
  return Array.from(atob(payloadBase64), (character) => character.charCodeAt(0));
}

/** @param {number[]} data */
function toHex(data) {
  return data.map((byte) => byte.toString(16).padStart(2, "0")).join(" ");
}

/**
 * The views that suit the payload, the best one first.
 * @param {Payload} message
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

/** @param {number[]} data */
function hexDump(data) {
  const lines = [];
  for (let offset = 0; offset < data.length; offset += HEX_COLUMNS) {
    const row = data.slice(offset, offset + HEX_COLUMNS);
    const text = String.fromCharCode(...row).replace(/[^ -~]/g, ".");
    lines.push(`${offset.toString(16).padStart(4, "0")}  ${toHex(row).padEnd(3 * HEX_COLUMNS)} ${text}`);
  }
  return lines.join("\n");
}

/**
 * @param {Payload} message
 * @param {string} view One of `viewsOf(message)`.
 */
export function formatPayload(message, view) {
  if (view === "Hex") return hexDump(toBytes(message));
  return view === "JSON" ? indentJson(message.payload ?? "") : message.payload;
}

/**
 * The start of the payload as plain text, or as hexadecimal bytes.
 * @param {Payload} message
 */
export function payloadExcerpt({ payload, payloadBase64 = "" }, maxChars = PREVIEW_CHARS) {
  // Four characters of Base64 give more than four characters of hex, so this start is long enough.
  const text = payload ?? toHex(toBytes({ payloadBase64: payloadBase64.slice(0, 4 * Math.ceil(maxChars / 4)) }));
  return shorten(text, maxChars) || "(empty)";
}

/**
 * The start of the payload, for a table cell.
 * @param {Payload} message
 */
export function payloadPreview(message) {
  return [message.payloadBase64 && h("small", { class: "muted" }, "Binary "), code(payloadExcerpt(message))];
}

/**
 * Opens the whole payload in a dialog.
 * @param {string} title
 * @param {Payload} message
 * @param {[name: string, value: Child][]} details
 */
export function payloadButton(title, message, details) {
  return button("View", () => {
    const [view] = viewsOf(message);
    const summary = `${view === "Hex" ? "Binary" : view}, ${bytes(toBytes(message).length)}`;
    infoDialog(title, facts([...details, ["Payload", summary]]), copyable(formatPayload(message, view)));
  }, { small: true });
}
