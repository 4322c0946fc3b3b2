// Shows payloads as JSON, text or hexadecimal bytes.

import { h } from "../../lib/dom.js";
import { bytes } from "../../lib/format.js";
import { button, copyable, dialog, facts } from "../../lib/ui.js";

/** @import { Child } from "../../lib/dom.js" */
/** @typedef {{payload?: string, payloadBase64?: string}} Payload */

const PREVIEW_CHARS = 120;

/**
 * Like `JSON.parse`, but numbers keep their digits when they are serialized again, in browsers that support it.
 * @param {string} text
 * @returns {any}
 */
export function parseExactly(text) {
  const { rawJSON } = /** @type {any} */ (JSON);
  /** @type {(key: string, value: unknown, context?: any) => unknown} */
  const keepDigits = (_, value, context) =>
    typeof value === "number" && context.source !== String(value) ? rawJSON(context.source) : value;
  return JSON.parse(text, rawJSON && keepDigits);
}

/** @param {string} binary One character for each byte. */
function toHex(binary) {
  return Array.from(binary, (byte) => byte.charCodeAt(0).toString(16).padStart(2, "0")).join(" ");
}

/** @param {Payload} message */
export function payloadPreview({ payload = "", payloadBase64 }) {
  const text = payloadBase64 ? toHex(atob(payloadBase64.slice(0, PREVIEW_CHARS))) : payload;
  return [
    (payloadBase64 || !text) && h("small", { class: "muted" }, text ? "Binary " : "Empty"),
    h("code", null, text.length > PREVIEW_CHARS ? `${text.slice(0, PREVIEW_CHARS)}…` : text),
  ];
}

/**
 * @param {Payload} message
 * @returns {[format: string, text: string, size: number]}
 */
function formatPayload({ payload = "", payloadBase64 }) {
  if (payloadBase64) return ["Binary", toHex(atob(payloadBase64)), atob(payloadBase64).length];
  const { size } = new Blob([payload]);
  try {
    return ["JSON", JSON.stringify(parseExactly(payload), null, 2), size];
  } catch {
    return ["Text", payload, size];
  }
}

/**
 * Opens the whole payload in a dialog.
 * @param {string} title
 * @param {Payload} message
 * @param {[name: string, value: Child][]} details
 */
export function payloadButton(title, message, details) {
  return button("View", () => dialog(title, (close) => {
    const [format, text, size] = formatPayload(message);
    return [
      facts([...details, ["Payload", `${format}, ${bytes(size)}`]]),
      copyable(text),
      h("div", { class: "row end" }, button("Close", close)),
    ];
  }), { small: true });
}
