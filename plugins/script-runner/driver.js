// The `driving` export: turns the gateway's events into calls of a script's `onOpen`, `onLine`, `onTimer` and so on.
//
// The runner does what every driver would otherwise repeat: it joins the pieces in which bytes arrive, notices silence,
// and offers commands one at a time.

import { Buffer } from "./buffer.js";
import { setDecoder } from "./decoder.js";
import { DriverState, Step, concatBytes, createContext, isWholeNumber } from "./driver-context.js";
import { decodeReport } from "./driver-reports.js";
import { readSettables } from "./encoder.js";
import { decodeUtf8 } from "./encoding.js";
import { faultText, invalidArgument } from "./results.js";
import { hostCommands, setClock } from "./runner.js";
import { hasExport, loadModule, parseSettings, resolveExports } from "./script.js";
import { readSetting } from "./settings.js";

/**
 * @typedef {{tag: string, val?: any}} DriverEvent
 * @typedef {{id: number, externalId: string, name: string, value: import("./runner.js").DeviceValue | null}} Command
 */

const HINT = "write `export function onLine(line, context)`, or `onData(bytes, context)` for a binary protocol";
const HANDLERS = ["onOpen", "onLine", "onData", "onTimer", "onCommand", "onQuery", "onClose"];
/** Twice the longest frame that a 16-bit length can announce. */
const MAX_UNREAD_BYTES = 128 * 1024;
const LF = 10;
const CR = 13;

const state = new DriverState();
/** @type {Record<string, any>} */
let script;
/** @type {ReturnType<typeof createContext>} */
let context;
let silenceMs = Infinity;

/** @param {import("./script.js").Script} source */
export function loadDriver(source) {
  script = loadModule(source, hasExport(source, "onData") ? "onData" : "onLine", HINT, HANDLERS);
  if (script.onData && script.onLine) throw "the script exports both onLine and onData; remove one of them";
  const unknown = Object.keys(script).find((name) => /^on[A-Z]/.test(name) && !HANDLERS.includes(name));
  if (unknown !== undefined) throw `${unknown} would never be called; a driver can export ${HANDLERS.join(", ")}`;
  if (script.commands && !script.onCommand) throw "`commands` needs `export function onCommand(command, context)`";
  setDecoder({
    configure(settings) {
      context = createContext(state, parseSettings(settings, configure));
      return undefined;
    },
    decode: decodeReport,
  });
}

/** @param {unknown} settings */
function configure(settings) {
  script.configure?.(settings);
  const exported = resolveExports(script, ["commands", "silenceSeconds"], settings);
  silenceMs = 1000 * (readSetting(exported, "silenceSeconds", "a positive whole number", Number) ?? Infinity);
  const settables = readSettables(exported);
  if (settables) hostCommands.declareDefaults(settables);
}

export const driving = {
  /**
   * @param {DriverEvent} event
   * @param {number} elapsedMs
   * @param {Command[]} commands
   */
  handle(event, elapsedMs, commands) {
    setClock(undefined);
    const step = new Step();
    state.step = step;
    state.now = elapsedMs;
    try {
      dispatch(event);
    } catch (error) {
      throw faultText(error);
    }
    if (event.tag === "closed" || step.reopen !== null) return step;
    if (commands.length > 0) offerCommand(commands[0]);
    const wakeAt = Math.min(state.timerAt, state.aliveAt + silenceMs);
    step.wakeAt = wakeAt === Infinity ? null : wakeAt;
    return step;
  },
};

/** @param {DriverEvent} event */
function dispatch({ tag, val }) {
  if (tag === "opened") open(val);
  else if (tag === "received") receive(val);
  else if (tag === "timer") wake();
  else if (tag === "query") query(val);
  else if (tag === "closed") script.onClose?.(context);
}

/** @param {{tag: string, val?: number}} link */
function open(link) {
  state.baudRate = link.tag === "serial" ? link.val : undefined;
  state.aliveAt = state.now;
  context.setTimer(null);
  context.discardUnread();
  script.onOpen?.(context);
}

/** @param {Uint8Array} bytes */
function receive(bytes) {
  state.unread = concatBytes(state.unread, bytes);
  while (state.unread.length > 0 && state.step.reopen === null) {
    const consumed = script.onLine ? consumeLine(state.unread) : consumeData(state.unread);
    if (consumed === 0) break;
    state.unread = state.unread.subarray(consumed);
  }
  if (state.unread.length > MAX_UNREAD_BYTES) {
    context.reopen(`more than ${MAX_UNREAD_BYTES} bytes arrived without a complete line or frame`);
  }
}

/** @param {Uint8Array} bytes */
function consumeLine(bytes) {
  const ends = [bytes.indexOf(LF), bytes.indexOf(CR)].filter((index) => index >= 0);
  if (ends.length === 0) return 0;
  const length = Math.min(...ends);
  if (length > 0) script.onLine(decodeUtf8(bytes.subarray(0, length)), context);
  return length + 1;
}

/** @param {Uint8Array} bytes */
function consumeData({ buffer, byteOffset, length }) {
  const consumed = script.onData(new Buffer(buffer, byteOffset, length), context) ?? length;
  if (isWholeNumber(consumed, length)) return consumed;
  throw invalidArgument("the result of onData", `the number of bytes that it has used, from 0 to ${length}`, consumed);
}

function wake() {
  if (state.now >= state.aliveAt + silenceMs) {
    context.reopen(`the driver has reported no values for ${silenceMs / 1000} s`);
  } else if (state.now >= state.timerAt) {
    if (!script.onTimer) throw new Error("setTimer needs `export function onTimer(context)`");
    context.setTimer(null);
    script.onTimer(context);
  }
}

/** @param {{id: number, request: string}} query */
function query({ id, request }) {
  if (script.onQuery) script.onQuery({ id, request: JSON.parse(request) }, context);
  else context.answer(id, new Error("this driver answers no queries"));
}

/**
 * Sends a command's bytes only together with `started`, so that the gateway can guarantee that they leave at most once.
 * @param {Command} command
 */
function offerCommand({ id, externalId, name, value }) {
  const { step } = state;
  const earlierBytes = step.send;
  try {
    const result = script.onCommand({ id, externalId, name, value: value?.val }, context);
    const hasFailed = step.results.some((ended) => ended.id === id && ended.failure !== null);
    if (step.send.length > earlierBytes.length) {
      step.started = id;
    } else if (result !== false && !hasFailed) {
      throw new Error("onCommand sent nothing; call context.send, or return false to let the command wait");
    }
  } catch (error) {
    step.send = earlierBytes;
    step.results = step.results.filter((ended) => ended.id !== id);
    context.acknowledge(id, faultText(error));
  }
}
