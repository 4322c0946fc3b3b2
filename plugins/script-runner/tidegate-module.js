// The module "tidegate", which filters, transforms and processors can import. Decoders can import `keys`.

import { decodeUtf8, encodeUtf8 } from "./encoding.js";
import { invalidArgument, toStoredJson } from "./results.js";
import { callHost, hostKeys, tables } from "./runner.js";

/** A transform's result with its media type. */
export class TypedBody {
  /**
   * @param {unknown} body
   * @param {string} contentType
   */
  constructor(body, contentType) {
    this.body = body;
    this.contentType = contentType;
  }
}

/**
 * `undefined` is refused, because a missing field would otherwise give all messages the same key.
 * @param {unknown} key
 */
function keyText(key) {
  if (!["string", "number", "bigint"].includes(typeof key)) throw invalidArgument("the key", "a string or a number", key);
  return String(key).toWellFormed();
}

const keys = Object.freeze({
  /** @param {unknown} key */
  get(key) {
    const stored = hostKeys.get(keyText(key));
    return stored ? JSON.parse(decodeUtf8(stored)) : undefined;
  },

  /** @param {unknown} key */
  has(key) {
    return Boolean(hostKeys.get(keyText(key)));
  },

  /**
   * @param {unknown} key
   * @param {unknown} value
   * @param {{ttlSeconds?: unknown}} [options]
   */
  set(key, value = true, options = {}) {
    const { ttlSeconds, ...unknown } = options;
    if (typeof options !== "object" || Object.keys(unknown).length > 0) {
      throw invalidArgument("keys.set: the options", "an object such as {ttlSeconds: 60}", options);
    }
    if (ttlSeconds !== undefined && typeof ttlSeconds !== "number") {
      throw invalidArgument("keys.set: ttlSeconds", "a number", ttlSeconds);
    }
    hostKeys.set(keyText(key), encodeUtf8(toStoredJson(value, "the value")), ttlSeconds);
  },

  /** @param {unknown} key */
  delete(key) {
    hostKeys.delete(keyText(key));
  },
});

/**
 * A message without the key, such as one of a device without an area, has no row.
 * @param {unknown} table
 * @param {unknown} key
 */
function lookup(table, key) {
  if (typeof table !== "string") throw invalidArgument("lookup: the table", "a name", table);
  if (key === undefined || key === null) return undefined;
  const text = keyText(key);
  const row = callHost(() => tables.lookup(table.toWellFormed(), text));
  return row ? JSON.parse(row) : undefined;
}

/**
 * @param {unknown} body
 * @param {unknown} contentType
 */
function withContentType(body, contentType) {
  if (typeof contentType !== "string") throw invalidArgument("the content type", "a string", contentType);
  return new TypedBody(body, contentType.toWellFormed());
}

/** @type {Readonly<Record<string, unknown>>} */
const MODULE = Object.freeze({ keys, lookup, withContentType });

/**
 * Returns what a script imports under this name, or the whole module for `*`.
 * @param {string} name
 */
export function importValue(name) {
  if (name === "*" || name === "keys") hostKeys.enable();
  if (name === "*") return MODULE;
  if (Object.hasOwn(MODULE, name)) return MODULE[name];
  throw `"tidegate" does not export ${name}; write \`import { ${Object.keys(MODULE).join(", ")} } from "tidegate"\``;
}
