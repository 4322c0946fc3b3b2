// The `type` setting of a LoRaWAN codec: a template as in the built-in `json` decoder, whose pointers refer to the
// decoded data.

import { encodeUtf8 } from "./encoding.js";
import { PayloadError } from "./results.js";

const MAX_BYTES = 256;
const PLACEHOLDER = /\{([^}]*)\}/g;

/** @param {string} text */
export function checkLength(text) {
  if (text === "" || encodeUtf8(text).length > MAX_BYTES) throw new PayloadError(`must have 1 to ${MAX_BYTES} bytes`);
  return text;
}

/** @param {string} pointer */
function keysOf(pointer) {
  const keys = pointer.slice(1).split("/");
  return keys.map((key) => key.replaceAll("~1", "/").replaceAll("~0", "~"));
}

/**
 * @param {any} root
 * @param {string[]} keys
 */
function find(root, keys) {
  return keys.reduce((value, key) => (typeof value === "object" ? value?.[key] : undefined), root);
}

export class TypeTemplate {
  #text;
  /** @type {string[][]} */
  #pointers = [];

  /** @param {string} text */
  constructor(text) {
    this.#text = checkLength(text);
    for (const [, name] of text.matchAll(PLACEHOLDER)) {
      if (name.startsWith("/")) this.#pointers.push(keysOf(name));
      else if (!/^(?:topic|clientId|0*[1-9]\d*)$/.test(name)) {
        throw new Error(`unknown placeholder {${name}}; use {clientId}, {topic}, {1} or {/json/pointer}`);
      }
    }
    if (text.replace(PLACEHOLDER, "").includes("{")) throw new Error("a `{` is not closed");
  }

  /**
   * Whether a pointer refers to `parent[key]`, which then gives no series.
   * @param {unknown} root
   * @param {object} parent
   * @param {string} key
   */
  uses(root, parent, key) {
    return this.#pointers.some((keys) => keys.at(-1) === key && find(root, keys.slice(0, -1)) === parent);
  }

  /**
   * @param {unknown} root
   * @param {import("./decoder.js").RawMessage} message
   */
  render(root, message) {
    try {
      return checkLength(this.#text.replace(PLACEHOLDER, (_, name) => valueOf(name, root, message)));
    } catch (error) {
      throw error instanceof PayloadError ? new PayloadError(`type: ${error.message}`) : error;
    }
  }
}

/**
 * @param {string} name
 * @param {unknown} root
 * @param {import("./decoder.js").RawMessage} message
 */
function valueOf(name, root, message) {
  if (name === "topic" || name === "clientId") return message[name];
  if (name.startsWith("/")) {
    const value = find(root, keysOf(name));
    if (typeof value === "string" || Number.isFinite(value)) return String(value);
    throw new PayloadError(`the decoded data has no string or number at ${name}`);
  }
  const level = message.wildcards[Number(name) - 1];
  if (level === undefined) throw new PayloadError(`the input's topic filter has no wildcard for {${name}}`);
  return level;
}
