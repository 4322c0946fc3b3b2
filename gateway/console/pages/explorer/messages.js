// Compares the messages of a topic.

import { JSON_TOKEN } from "../../lib/json.js";
import { payloadExcerpt, viewsOf } from "../../lib/payload.js";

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

/**
 * @param {Message} message
 * @param {Message | undefined} other
 */
export function isSameMessage(message, other) {
  return message.time === other?.time && message.payload === other.payload
    && message.payloadBase64 === other.payloadBase64;
}

/**
 * The values that differ from the previous message, if both are JSON with the same fields. Otherwise, the preview.
 * @param {Message} message
 * @param {Message | undefined} previous
 */
export function describeChange(message, previous) {
  if (!previous || [message, previous].some((one) => viewsOf(one)[0] !== "JSON")) return payloadExcerpt(message);
  const [tokens, before] = [message, previous].map(({ payload }) => [...(payload?.match(JSON_TOKEN) ?? [])]);
  const isValue = (/** @type {number} */ index) => tokens[index - 1]?.endsWith(":") && !/^[{[]/.test(tokens[index]);
  const changed = [...tokens.keys()].filter((index) => tokens[index] !== before[index]);
  if (tokens.length !== before.length || changed.length === 0 || !changed.every(isValue)) {
    return payloadExcerpt(message);
  }
  const text = changed.map((index) => `${tokens[index - 1]} ${tokens[index]}`).join(", ");
  return `… ${payloadExcerpt({ payload: text })}`;
}
