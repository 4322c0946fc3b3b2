// The settings `device` and `type` of a LoRaWAN codec: templates as in the built-in `json` decoder, whose pointers
// refer to the decoded data.

import { encodeUtf8 } from "./encoding.js";
import { currentUser } from "./notices.js";
import { Pointer } from "./pointer.js";
import { PayloadError } from "./results.js";

const MAX_BYTES = 256;
const PLACEHOLDER = /\{([^}]*)\}/g;

/** @typedef {{topic: string, wildcards: string[], clientId: string}} MessageOrigin */

/**
 * @typedef {object} Placeholders
 * @property {unknown[]} scopes Where pointers are looked up.
 * @property {MessageOrigin} message
 * @property {string} devEui
 */

/** @param {string} text */
export function checkLength(text) {
  if (text === "" || encodeUtf8(text).length > MAX_BYTES) throw new PayloadError(`must have 1 to ${MAX_BYTES} bytes`);
  return text;
}

export class Template {
  #setting;
  #text;
  /** @type {Pointer[]} */
  pointers = [];

  /**
   * @param {string} setting
   * @param {string} text
   */
  constructor(setting, text) {
    this.#setting = setting;
    this.#text = checkLength(text);
    for (const [, name] of text.matchAll(PLACEHOLDER)) {
      if (name.startsWith("/")) this.pointers.push(new Pointer(name));
      else if (!/^(?:devEui|user|topic|clientId|0*[1-9]\d*)$/.test(name)) {
        const known = "{devEui}, {user}, {clientId}, {topic}, {1} or {/json/pointer}";
        throw new Error(`unknown placeholder {${name}}; use ${known}`);
      }
    }
    if (text.replace(PLACEHOLDER, "").includes("{")) throw new Error("a `{` is not closed");
  }

  /** Whether the events of one device can give different results. */
  get dependsOnEvent() {
    return this.pointers.length > 0 || this.#text.includes("{topic}");
  }

  get hasUser() {
    return this.#text.includes("{user}");
  }

  /**
   * @param {Placeholders} placeholders
   * @param {boolean} [trims] Whether to remove the spaces around each value.
   */
  render(placeholders, trims) {
    try {
      const text = this.#text.replace(PLACEHOLDER, (_, name) => {
        const value = valueOf(name, placeholders);
        return trims && name !== "user" ? value.trim() : value;
      });
      return checkLength(trims && !this.hasUser ? text.trim() : text).toWellFormed();
    } catch (error) {
      throw error instanceof PayloadError ? new PayloadError(`${this.#setting}: ${error.message}`) : error;
    }
  }
}

/**
 * @param {string} name
 * @param {Placeholders} placeholders
 */
function valueOf(name, { scopes, message, devEui }) {
  if (name === "topic" || name === "clientId") return message[name];
  if (name === "devEui") return devEui;
  if (name === "user") {
    const user = currentUser();
    if (user !== undefined) return user;
    throw new PayloadError(
      "the message has no user for {user}; only clients that log in to the gateway's broker have one");
  }
  if (name.startsWith("/")) {
    const value = new Pointer(name).find(scopes);
    if (typeof value === "string" || Number.isFinite(value)) return String(value);
    throw new PayloadError(`the decoded data has no string or number at ${name}`);
  }
  const level = message.wildcards[Number(name) - 1];
  if (level === undefined) throw new PayloadError(`the input's topic filter has no wildcard for {${name}}`);
  return level;
}
