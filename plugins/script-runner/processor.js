// The `processing` export: scripts with `onMessage` and, optionally, `onInterval`.
//
// A source's stored state is the JSON text of `context.state`. If the script has `onInterval`, a newline and the time
// of the next call follow, in Unix milliseconds. Every call replaces the source's timer, so without that time each
// message would postpone `onInterval`.

import { Context } from "./context.js";
import { decodeLatin1, encodeLatin1 } from "./encoding.js";
import { asList, faultText, isObject, quote, refusePromise, toJson } from "./results.js";
import { EngineDate, Message, setClock } from "./runner.js";
import { loadModule, parseSettings } from "./script.js";

/**
 * @typedef {{api: string, action: string, type: string | null, time: string | null, body: string}} HostMessage
 * @typedef {{source: string, state: Uint8Array, now: number}} HostContext
 * @typedef {{messages: HostMessage[], state: Uint8Array, wakeAfter: number | null, late: boolean}} Processed
 */

const DEFAULT_INTERVAL_SECONDS = 60;
/** The resolution of the gateway's timers. */
const MIN_INTERVAL_SECONDS = 0.1;
const MAX_INTERVAL_SECONDS = 7 * 24 * 3600;
const NEWLINE = 10;

const APIS_WITH_SOURCE = ["measurements", "events", "alarms", "states"];
const APIS = [...APIS_WITH_SOURCE, "operations", "managedobjects"];
const ACTIONS = ["CREATE", "UPDATE", "DELETE"];

/** @type {Record<string, any>} */
let script;
/** @type {any} */
let settings;
let intervalMs = 0;

class ProcessorContext extends Context {
  /**
   * @param {HostContext} host
   * @param {Uint8Array} stored
   */
  constructor(host, stored) {
    super(settings, stored);
    this.source = host.source;
    this.now = host.now;
    this.late = false;
  }
}

/** @param {import("./script.js").Script} source */
export function loadProcessor(source) {
  script = loadModule(source, "onMessage", "write `export function onMessage(message, context)`");
  intervalMs = toIntervalMs(script.intervalSeconds ?? DEFAULT_INTERVAL_SECONDS);
}

/** @param {unknown} seconds */
function toIntervalMs(seconds) {
  if (typeof seconds === "number" && seconds >= MIN_INTERVAL_SECONDS && seconds <= MAX_INTERVAL_SECONDS) {
    return Math.round(seconds * 1000);
  }
  const range = `${MIN_INTERVAL_SECONDS} to ${MAX_INTERVAL_SECONDS}`;
  throw `intervalSeconds must be a number from ${range}, not ${quote(seconds)}`.toWellFormed();
}

export const processing = {
  /** @param {string} text */
  configure(text) {
    settings = parseSettings(text, script.configure);
    if (script.onInterval === undefined) return;
    intervalMs = toIntervalMs(settings?.intervalSeconds ?? script.intervalSeconds ?? DEFAULT_INTERVAL_SECONDS);
  },

  /**
   * @param {HostMessage} received
   * @param {HostContext} host
   */
  process(received, host) {
    const { api, type, action, time, body } = received;
    const message = new Message(api, host.source, type, action, time, body);
    return run(host, false, (context) =>
      Array.from(asList(script.onMessage(message, context)), (result) => {
        if (result !== message) return toMessage(result, api, action, host.source);
        return Message.hasReadBody(message) ? withBody(message.body, api, action, host.source) : received;
      }),
    );
  },

  /** @param {HostContext} host */
  wake(host) {
    // The timer may be from an earlier version that had `onInterval`.
    return run(host, true, (context) =>
      Array.from(asList(script.onInterval?.(new EngineDate(host.now), context)), (result) =>
        toMessage(result, "measurements", "CREATE", host.source),
      ),
    );
  },
};

/**
 * Calls the script with a source's state, and computes the new state and timer.
 * @param {HostContext} host
 * @param {boolean} isWakeUp
 * @param {(context: ProcessorContext) => HostMessage[]} call
 * @returns {Processed}
 */
function run(host, isWakeUp, call) {
  const { state: stored, now } = host;
  const end = stored.lastIndexOf(NEWLINE);
  const context = new ProcessorContext(host, end < 0 ? stored : stored.subarray(0, end));
  setClock(now);
  try {
    const messages = call(context);
    const late = !isWakeUp && Boolean(context.late);
    const json = Context.save(context);
    if (json.length === 0 || script.onInterval === undefined) return { messages, state: json, wakeAfter: null, late };

    const due = nextDue(end < 0 ? NaN : Number(decodeLatin1(stored.subarray(end + 1))), now, isWakeUp);
    const suffix = encodeLatin1(`\n${due}`);
    const state = new Uint8Array(json.length + suffix.length);
    state.set(json);
    state.set(suffix, json.length);
    return { messages, state, wakeAfter: Math.max(due - now, 0), late };
  } catch (error) {
    throw faultText(error);
  }
}

/**
 * Keeps the calls of `onInterval` evenly spaced. Starts a new schedule if a whole interval was missed, or if the clock
 * jumped back or the interval was shortened.
 * @param {number} due NaN if the source had no timer.
 * @param {number} now
 * @param {boolean} isWakeUp
 */
function nextDue(due, now, isWakeUp) {
  const next = isWakeUp ? due + intervalMs : due;
  const latest = now + intervalMs;
  return Number.isInteger(next) && next <= latest && (next > now || !isWakeUp) ? next : latest;
}

/**
 * Converts a body, or `{api, body, action?}`.
 * @param {unknown} result
 * @param {string} api The API of a bare body.
 * @param {string} action The action of a bare body.
 * @param {string} source
 */
function toMessage(result, api, action, source) {
  refusePromise(result);
  // A spread of the message has `api` and `action`, but no `body`.
  const isWrapped = isObject(result) && "api" in result && ("body" in result || "action" in result);
  if (!isWrapped) return withBody(result, api, action, source);
  const chosenAction = oneOf(ACTIONS, result.action ?? "CREATE", "action");
  return withBody(result.body, oneOf(APIS, result.api, "api"), chosenAction, source);
}

/**
 * @param {string[]} allowed
 * @param {any} value
 * @param {string} name
 * @returns {string}
 */
function oneOf(allowed, value, name) {
  if (allowed.includes(value)) return value;
  throw new TypeError(`${name} must be one of ${allowed.join(", ")}, not ${quote(value)}`);
}

/**
 * @param {unknown} body
 * @param {string} api
 * @param {string} action
 * @param {string} source
 * @returns {HostMessage}
 */
function withBody(body, api, action, source) {
  if (!isObject(body) || ArrayBuffer.isView(body)) {
    throw new TypeError(`the body of an emitted message must be an object, not ${quote(body)}`);
  }
  const needsSource = body.source === undefined && APIS_WITH_SOURCE.includes(api);
  const text = toJson(needsSource ? { ...body, source: { id: source } } : body, "body");
  const time = body.time instanceof EngineDate ? body.time.toISOString() : body.time;
  return { api, action, type: optionalText(body.type, "type"), time: optionalText(time, "time"), body: text };
}

/**
 * @param {unknown} value
 * @param {string} name
 */
function optionalText(value, name) {
  if (value === undefined || value === null) return null;
  if (typeof value === "string") return value.toWellFormed();
  throw new TypeError(`body.${name} must be a string${name === "time" ? " or a Date" : ""}, not ${quote(value)}`);
}
