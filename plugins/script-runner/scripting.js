// The `scripting` export: filters, transforms and metadata plugins, whose script is or exports one function.

import { asBytes } from "./encoding.js";
import { invalidArgument, isObject, refuseCollections } from "./results.js";
import { Message, contentType, describe, runnerHost, setClock } from "./runner.js";
import { compile, hasExport, loadError, parseSettings, runModule } from "./script.js";
import { loadState, saveState } from "./source-state.js";
import { TypedBody } from "./tidegate-module.js";

/**
 * @typedef {{tag: string, val?: string | Uint8Array}} Transformed
 * @typedef {string | null} OptionalText
 */

const HINT = "write `(message, settings) => …`, or `export default` before the function if there is more than it";
const COMMON_JS_EXPORT = /^[ \t]*(?:module\.)?exports(?:\.\w+)?[ \t]*=(?![=>])/m;
const UNCHANGED = { tag: "unchanged" };

/** @type {(...args: unknown[]) => any} */
let main;
/** @type {((settings: unknown) => void) | undefined} */
let checkSettings;
let takesState = false;
/** @type {unknown} */
let settings;

/** @param {import("./script.js").Script} script */
export function loadFunction(script) {
  if (script.body.trim() === "") throw `the script is empty; ${HINT}`;
  if (script.exports.length > 0 && !hasExport(script, "default")) throw `the script has no default export; ${HINT}`;
  // Libraries that were pasted into a script look for `exports`.
  const variables = { exports: {} };
  const exported = script.exports.length > 0 ? runModule(script, variables) : runExpression(script, variables);
  main = exported.default;
  checkSettings = exported.configure;
  if (typeof main !== "function") throw `the script is no function; ${HINT}`;
  if (!isOrdinary(main)) throw "the function must be an ordinary one: neither async nor a generator nor a class";
  if (hidesState(main)) {
    throw "a third parameter gets the state of the source only if none before or at it has a default value";
  }
  if (checkSettings !== undefined && !isOrdinary(checkSettings)) throw "`configure` must be an ordinary function";
  takesState = main.length > 2;
}

/**
 * Evaluates a script that consists of one function.
 * @param {import("./script.js").Script} script
 * @param {Record<string, unknown>} variables
 * @returns {Record<string, any>}
 */
function runExpression(script, variables) {
  if (COMMON_JS_EXPORT.test(script.body)) throw "write `export default` in place of `module.exports =`";
  const expression = { ...script, body: script.body.replace(/[;\s]+$/, "") };
  setClock(undefined);
  try {
    return { default: compile(expression, '"use strict"; return (', ");", variables)() };
  } catch (error) {
    const text = loadError(error, script, HINT);
    throw error instanceof SyntaxError ? text : `the script is no function: ${text}; ${HINT}`;
  }
}

/**
 * Neither async nor a generator nor a class.
 * @param {any} value
 */
function isOrdinary(value) {
  return value?.constructor === Function && !/^class\b/.test(value.toString());
}

/**
 * Whether there is a third parameter that `length` does not count.
 * @param {Function} callee
 */
function hidesState(callee) {
  // In `message => (…)`, the first parenthesis belongs to the body.
  const [, parameters] = /^[^(=]*\(([^)]*)/.exec(callee.toString()) ?? ["", ""];
  return callee.length < 3 && /=|\.\.\./.test(parameters) && parameters.split(",").length > 2;
}

/**
 * Returns the export that calls the script for one message.
 * @template T
 * @param {(returned: unknown, message: Message) => T} convert Checks what the script returns.
 * @param {T} afterFault A result that the gateway ignores.
 * @returns {(api: string, source: string, type: OptionalText, action: string, time: OptionalText,
 *   instant: number | undefined, body: OptionalText, stored: OptionalText) => T}
 */
function messageHandler(convert, afterFault) {
  return (api, source, type, action, time, instant, body, stored) => {
    setClock(instant);
    const message = new Message(api, source, type, action, time, body);
    Message.setCurrent(message);
    try {
      if (!takesState) return convert(main(message, settings), message);
      const state = loadState(source, stored);
      const result = convert(main(message, settings, state), message);
      saveState(source, stored, state);
      return result;
    } catch (error) {
      runnerHost.fail(describe(error).toWellFormed());
      return afterFault;
    }
  };
}

export const scripting = {
  /** @param {string} text */
  configure(text) {
    settings = parseSettings(text, checkSettings);
    return takesState;
  },

  filter: messageHandler(toVerdict, false),
  transform: messageHandler(toNewBody, UNCHANGED),

  /**
   * @param {string} body
   * @param {[string, string][]} proposed
   * @param {number | undefined} instant
   */
  describe(body, proposed, instant) {
    setClock(instant);
    try {
      return toEntries(main({ body: JSON.parse(body), headers: Object.fromEntries(proposed) }, settings));
    } catch (error) {
      throw describe(error).toWellFormed();
    }
  },
};

/** @param {unknown} returned */
function toVerdict(returned) {
  if (returned === undefined) {
    throw new TypeError("the function returned nothing; a filter returns whether the message passes");
  }
  refuseAsync(returned);
  return Boolean(returned);
}

/**
 * @param {any} returned
 * @param {Message} message
 * @returns {Transformed}
 */
function toNewBody(returned, message) {
  if (returned instanceof TypedBody) {
    contentType.declare(0, returned.contentType);
    return toNewBody(returned.body, message);
  }
  if (returned === message) return Message.hasReadBody(message) ? toBody(message.body) : UNCHANGED;
  return toBody(Message.isCopyWithoutReadings(returned, message) ? { ...returned, body: message.body } : returned);
}

/**
 * @param {unknown} body
 * @returns {Transformed}
 */
function toBody(body) {
  // Half a pair of surrogates has no form in UTF-8, and would cost the instance.
  if (typeof body === "string") return { tag: "text", val: body.toWellFormed() };
  if (body instanceof Uint8Array || body instanceof ArrayBuffer || body instanceof DataView) {
    // A copy: it throws if the buffer was given away.
    return { tag: "bytes", val: new Uint8Array(asBytes(body)) };
  }
  refuseAsync(body);
  const text = typeof body === "object" && body !== null ? JSON.stringify(body) : undefined;
  if (text === undefined) {
    const what = body === undefined ? "nothing" : body === null ? "null" : `a ${typeof body}`;
    const expected = "a transform returns an object, a text, a Uint8Array or the message";
    throw new TypeError(`the function returned ${what}; ${expected}`);
  }
  refuseCollections(body, text, "result");
  return { tag: "text", val: text };
}

/** @param {unknown} returned */
function toEntries(returned) {
  refuseAsync(returned);
  if (!isObject(returned)) throw invalidArgument("the result", "an object of headers", returned);
  const present = Object.entries(returned).filter(([, value]) => value !== undefined && value !== null);
  return present.map(([name, value]) => {
    if (typeof value === "object" || typeof value === "function") throw invalidArgument(name, "a string", value);
    return [name.toWellFormed(), String(value).toWellFormed()];
  });
}

/** @param {unknown} returned */
function refuseAsync(returned) {
  if (returned instanceof Promise) throw new TypeError("the function returned a promise: it must not be async");
}
