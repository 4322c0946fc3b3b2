// The `context` argument of decoders, processors and rules.

/* global console */

import { decodeUtf8, encodeUtf8 } from "./encoding.js";
import { isObject, quote, toStoredJson } from "./results.js";

export const NO_STATE = new Uint8Array();

export class Context {
  /** @type {Uint8Array} */
  #stored;
  /** @type {object | undefined} */
  #state;

  /**
   * @param {unknown} settings
   * @param {Uint8Array} stored The source's state as JSON text, or empty.
   */
  constructor(settings, stored) {
    this.settings = settings;
    this.#stored = stored;
  }

  /** The name of the settings in thin-edge.io's flows. */
  get config() {
    return this.settings;
  }

  /** Parsed on first access, so that a script without state does not pay for it. */
  get state() {
    return (this.#state ??= parseState(this.#stored));
  }

  set state(state) {
    if (!isObject(state)) throw new TypeError(`context.state must be an object, not ${quote(state)}; {} deletes it`);
    this.#state = state;
  }

  /**
   * Returns the bytes to store after a call.
   * @param {Context} context
   */
  static save(context) {
    if (context.#state === undefined) return context.#stored;
    const text = toStoredJson(context.#state, "context.state");
    return text === "{}" ? NO_STATE : encodeUtf8(text);
  }
}

/**
 * @param {Uint8Array} stored
 * @returns {object}
 */
function parseState(stored) {
  if (stored.length === 0) return {};
  try {
    const state = JSON.parse(decodeUtf8(stored));
    if (isObject(state)) return state;
  } catch {
    // An earlier version of the plugin may have been a component. A fault would hold the source forever.
  }
  console.warn("the stored state is not a JSON object; starting with an empty state");
  return {};
}
