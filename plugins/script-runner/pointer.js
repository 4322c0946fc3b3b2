// JSON pointers (RFC 6901) into the data that a codec returns.

import { fold } from "./notices.js";
import { isObject } from "./results.js";

/**
 * @param {any} root
 * @param {string[]} keys
 */
function follow(root, keys) {
  return keys.reduce((value, key) => (typeof value === "object" ? value?.[key] : undefined), root);
}

export class Pointer {
  /** @param {string} text */
  constructor(text) {
    if (!text.startsWith("/")) {
      throw new Error(`\`${text}\` is not a JSON pointer, which starts with a slash, as in \`/timestamp\``);
    }
    this.text = text;
    this.keys = text.slice(1).split("/").map((key) => key.replaceAll("~1", "/").replaceAll("~0", "~"));
  }

  /**
   * Returns the value in the first of `scopes` that has one.
   * @param {unknown[]} scopes
   * @returns {unknown}
   */
  find(scopes) {
    return scopes.map((scope) => follow(scope, this.keys)).find((value) => value !== undefined && value !== null);
  }

  /**
   * Whether the pointer refers to `parent[key]` in one of `scopes`.
   * @param {unknown[]} scopes
   * @param {object} parent
   * @param {string} key
   */
  refersTo(scopes, parent, key) {
    return this.keys.at(-1) === key && scopes.some((scope) => follow(scope, this.keys.slice(0, -1)) === parent);
  }

  /**
   * Returns a pointer to a value that differs from this one only in case, spaces or punctuation.
   * @param {unknown} value
   */
  findSimilar(value) {
    let similar = "";
    for (const wanted of this.keys) {
      if (!isObject(value)) return undefined;
      const key = Object.keys(value).find((key) => fold(key) === fold(wanted));
      if (key === undefined) return undefined;
      similar += `/${key.replaceAll("~", "~0").replaceAll("/", "~1")}`;
      value = value[key];
    }
    return similar === this.text ? undefined : similar;
  }
}
