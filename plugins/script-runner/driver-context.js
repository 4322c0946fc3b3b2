// The `context` argument of drivers. Its methods only record what the gateway shall do after the call.
//
// They check every argument, because a value that does not fit its WIT type would trap without an explanation. The
// gateway enforces the limits.

import { encodeReport } from "./driver-reports.js";
import { encodeUtf8 } from "./encoding.js";
import { invalidArgument, toJson } from "./results.js";
import { inspect } from "./runner.js";

const NO_BYTES = new Uint8Array();
const MAX_U32 = 2 ** 32 - 1;

/** The gateway's type `step`. */
export class Step {
  send = NO_BYTES;
  /** @type {{topic: string, payload: Uint8Array}[]} */
  messages = [];
  /** @type {number | null} */
  wakeAt = null;
  /** @type {number | null} */
  started = null;
  /** @type {{id: number, failure: string | null}[]} */
  results = [];
  /** @type {{id: number, response: {tag: string, val: string}}[]} */
  answers = [];
  /** @type {string[] | null} */
  problems = null;
  /** @type {string | null} */
  reopen = null;
}

/** What the runner keeps for a driver. Times are the gateway's elapsed milliseconds. */
export class DriverState {
  step = new Step();
  now = 0;
  /** When `onTimer` is due. */
  timerAt = Infinity;
  /** When a device was last reported as online, or the connection was opened. */
  aliveAt = 0;
  /** The received bytes that the script has not consumed. */
  unread = NO_BYTES;
  /** @type {number | undefined} */
  baudRate;
}

/**
 * @param {Uint8Array} first
 * @param {ArrayLike<number>} second
 */
export function concatBytes(first, second) {
  const bytes = new Uint8Array(first.length + second.length);
  bytes.set(first);
  bytes.set(second, first.length);
  return bytes;
}

/**
 * @param {any} value
 * @param {number} max
 */
export function isWholeNumber(value, max) {
  return Number.isInteger(value) && value >= 0 && value <= max;
}

/** @param {unknown} value */
function toText(value) {
  return inspect(value instanceof Error ? value.message : value).toWellFormed();
}

/**
 * The methods do not use `this`, so a script can destructure the context, or keep it between calls.
 * @param {DriverState} state
 * @param {unknown} settings
 */
export function createContext(state, settings) {
  return {
    settings,

    get elapsedMs() {
      return state.now;
    },

    get baudRate() {
      return state.baudRate;
    },

    /** @param {unknown} data */
    send(data) {
      state.step.send = concatBytes(state.step.send, toBytes(data));
    },

    discardUnread() {
      state.unread = NO_BYTES;
    },

    /**
     * @param {unknown} device
     * @param {Record<string, unknown>} values
     */
    report(device, values) {
      state.step.messages.push(encodeReport(device, values));
      if (values.online !== false) state.aliveAt = state.now;
    },

    /** @param {unknown} delay */
    setTimer(delay) {
      if (delay === null) state.timerAt = Infinity;
      else if (typeof delay === "number" && delay <= MAX_U32) state.timerAt = state.now + Math.max(Math.ceil(delay), 0);
      else throw invalidArgument("setTimer: the delay", "milliseconds (up to 49 days) or null", delay);
    },

    /**
     * @param {number} id
     * @param {unknown} [failure]
     */
    acknowledge(id, failure = null) {
      if (!isWholeNumber(id, Number.MAX_SAFE_INTEGER)) throw invalidArgument("acknowledge: id", "a command's id", id);
      state.step.results.push({ id, failure: failure === null ? null : toText(failure) });
    },

    /**
     * @param {number} id
     * @param {object} result
     */
    answer(id, result) {
      if (!isWholeNumber(id, MAX_U32)) throw invalidArgument("answer: id", "a query's id", id);
      const response = result instanceof Error
        ? { tag: "err", val: toText(result) }
        : { tag: "ok", val: toJson(result, "the answer") };
      state.step.answers.push({ id, response });
    },

    /** @param {unknown} problems */
    setProblems(problems) {
      if (!Array.isArray(problems)) throw invalidArgument("setProblems: the problems", "an array of strings", problems);
      state.step.problems = Array.from(problems, toText);
    },

    /** @param {unknown} [reason] */
    reopen(reason = "the driver asked for a new connection") {
      state.step.reopen = toText(reason);
    },
  };
}

/** @param {unknown} data */
function toBytes(data) {
  if (typeof data === "string") return encodeUtf8(data);
  if (data instanceof Uint8Array) return data;
  if (Array.isArray(data) && data.every((byte) => isWholeNumber(byte, 255))) return data;
  throw invalidArgument("send: the data", "a string, a Uint8Array or an array of numbers from 0 to 255", data);
}
