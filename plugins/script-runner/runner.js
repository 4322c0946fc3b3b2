// What all kinds of script share: the gateway's interfaces, the message, the clock, the console and error texts.

import hostCommands from "tidegate:plugin/commands@1.6.0";
import contentType from "tidegate:plugin/content-type@1.6.0";
import hostKeys from "tidegate:plugin/keys@1.6.0";
import log from "tidegate:plugin/log@1.6.0";
import notices from "tidegate:plugin/notices@1.6.0";
import quality from "tidegate:plugin/quality@1.6.0";
import sender from "tidegate:plugin/sender@1.6.0";
import sourceAccess from "tidegate:plugin/source-access@1.6.0";
import sourceDetails from "tidegate:plugin/source-details@1.6.0";
import tables from "tidegate:plugin/tables@1.6.0";
import timeZones from "tidegate:plugin/time-zones@1.6.0";
import hostValues from "tidegate:plugin/values@1.6.0";
import runnerHost from "tidegate:script-runner/runner-host";

/** The time of the message that is being looked at, in milliseconds since 1970. */
let instant;
/** The message that a filter or transform is being called for. A script may still have earlier ones. */
let currentMessage;

/** A property that `{...message}` copies and JSON leaves out, so that such a copy can be recognized. */
const COPIED_FROM = Symbol("copied from");

class Message {
  #body;
  #parsed;
  #plain;

  constructor(api, source, type, action, time, body) {
    this.api = api;
    this.source = source;
    this.type = type;
    this.action = action;
    this.time = time;
    this.#body = body;
    this[COPIED_FROM] = true;
  }

  /** Parsed when it is first read, and then always the same object. */
  get body() {
    if (this.#parsed === undefined) {
      if (this.#body == null) throw new TypeError("the body is no text");
      this.#parsed = JSON.parse(this.#body);
    }
    return this.#parsed;
  }

  set body(body) {
    if (body === undefined) throw new TypeError("the body cannot be undefined");
    this.#parsed = body;
    this.#plain = undefined;
  }

  /** The numbers of a measurement, the on/off values and texts of a state message, or an entity's properties. */
  get values() {
    return this.#readPlain().values;
  }

  get units() {
    return (this.#readPlain().units ??= plainValues(this.api, () => JSON.parse(this.#body)).units);
  }

  /** This does not count as reading the body, so a message that is returned keeps its digits. */
  #readPlain() {
    return (this.#plain ??= this.#askGateway() ?? plainValues(this.api, () => this.#parsed ?? JSON.parse(this.#body)));
  }

  #askGateway() {
    if (this !== currentMessage || this.#parsed !== undefined || this.api !== "measurements") return undefined;
    const values = runnerHost.measurementValues();
    return typeof values === "string" ? { values: Object.freeze(JSON.parse(values)), units: undefined } : undefined;
  }

  static setCurrent(message) {
    currentMessage = message;
  }

  get externalId() {
    return sourceAccess.externalId(String(this.source).toWellFormed());
  }

  get sourceName() {
    return sourceAccess.name(String(this.source).toWellFormed());
  }

  get area() {
    return sourceDetails.area(String(this.source).toWellFormed());
  }

  get attributes() {
    return JSON.parse(callHost(() => sourceDetails.attributes(String(this.source).toWellFormed())));
  }

  // Scripts may use these names for properties of their own.
  set values(value) {
    Object.defineProperty(this, "values", { value, writable: true, enumerable: true, configurable: true });
  }

  set units(value) {
    Object.defineProperty(this, "units", { value, writable: true, enumerable: true, configurable: true });
  }

  set externalId(value) {
    Object.defineProperty(this, "externalId", { value, writable: true, enumerable: true, configurable: true });
  }

  set sourceName(value) {
    Object.defineProperty(this, "sourceName", { value, writable: true, enumerable: true, configurable: true });
  }

  set area(value) {
    Object.defineProperty(this, "area", { value, writable: true, enumerable: true, configurable: true });
  }

  set attributes(value) {
    Object.defineProperty(this, "attributes", { value, writable: true, enumerable: true, configurable: true });
  }

  toJSON() {
    return { ...this, body: this.body };
  }

  static hasReadBody(message) {
    return message.#parsed !== undefined;
  }

  /** Whether `result` is `{...message}` of a script that has read nothing else, and so lacks the readings. */
  static isCopyWithoutReadings(result, message) {
    const isUnread = message.#parsed === undefined && message.#plain === undefined;
    return isUnread && result?.[COPIED_FROM] === true && !("body" in result);
  }
}

/** The results are frozen, because changing them would not change the message. */
function plainValues(api, readBody) {
  const values = {};
  const units = {};
  if (api === "states") Object.assign(values, readBody()?.values);
  if (api === "entities") addProperties(readBody(), values, units);
  const body = api === "measurements" ? readBody() : undefined;
  for (const fragment in body) {
    const fields = body[fragment];
    if (typeof fields !== "object" || Array.isArray(fields) || fragment === "source") continue;
    for (const series in fields) {
      const { value, unit } = fields[series] ?? {};
      if (typeof value !== "number") continue;
      const name = fragment === series ? series : `${fragment}.${series}`;
      values[name] = value;
      if (typeof unit === "string" && unit !== "") units[name] = unit;
    }
  }
  return { values: Object.freeze(values), units: Object.freeze(units) };
}

/** Adds the properties of an NGSI-LD entity, in the normalized, concise or simplified form. */
function addProperties(entity, values, units) {
  for (const name in entity) {
    if (ENTITY_FIELDS.includes(name)) continue;
    const attribute = entity[name];
    const value = typeof attribute === "object" ? attribute?.value : attribute;
    if (!["number", "boolean", "string"].includes(typeof value)) continue;
    values[name] = value;
    if (typeof attribute.unitCode === "string") units[name] = attribute.unitCode;
  }
}

const ENTITY_FIELDS = ["id", "type", "scope", "@context", "createdAt", "modifiedAt", "deletedAt"];

/** Calls a function of the gateway, and turns its error into an exception that has the script's position. */
function callHost(call) {
  try {
    return call();
  } catch (error) {
    throw new Error(error?.payload ?? error?.message ?? error);
  }
}

// -- Errors

/** The user's text starts on the third line of what is compiled. */
const FIRST_LINE = 3;
const FRAME = /at (.*?) ?\(?<input>:(\d+):(\d+)/g;
/** The first frame of an error from `JSON.parse`, whose position is in the JSON text and not in the script. */
const JSON_FRAME = /^.*<input>.*\n(?=\s*at parse \(native\))/;

/** The calls in the user's text that led to an exception, innermost first. */
function framesOf(error) {
  const frames = String(error?.stack).replace(JSON_FRAME, "").matchAll(FRAME);
  return Array.from(frames, ([, name, line, column]) => ({ name, line: line - FIRST_LINE + 1, column: Math.max(column, 1) }))
    .filter((frame) => frame.line > 0);
}

/** An exception as text. */
function describe(error) {
  try {
    if (!(error instanceof Error)) return `the script threw ${inspect(error)}`;
    const frames = framesOf(error).map(({ name, line, column }) => ({ name, at: runnerHost.locate(line, column) }));
    runnerHost.reportStack(frames.map(({ name, at }) => `at ${name || "<anonymous>"} (${at})`).join("\n").toWellFormed());
    return `${error.name}: ${error.message}${frames.length > 0 ? ` (${frames[0].at})` : ""}`;
  } catch {
    return "the script threw something that has no text";
  }
}

// -- What a sandbox without a clock and a console offers

function inspect(value) {
  if (typeof value === "string") return value;
  if (typeof value === "number") return String(value);
  if (value instanceof Error) return describe(value);
  if (value instanceof Set || value instanceof Map) return `${value.constructor.name} ${inspect([...value])}`;
  try {
    return JSON.stringify(value) ?? String(value);
  } catch {
    return String(value);
  }
}

const writer = (level) => (...values) => log.write(level, values.map(inspect).join(" ").toWellFormed());

globalThis.console = {
  debug: writer("debug"),
  log: writer("info"),
  info: writer("info"),
  warn: writer("warn"),
  error: writer("error"),
};

const EngineDate = Date;

/** The time of the message stands for the time of the day. */
function now() {
  if (instant == null) throw new TypeError("there is no clock: now is the time of the message, which has none");
  return instant;
}

globalThis.Date = function Date(...args) {
  if (new.target === undefined) return new EngineDate(now()).toString();
  return Reflect.construct(EngineDate, args.length === 0 ? [now()] : args, new.target);
};
Object.defineProperties(Date, {
  prototype: { value: EngineDate.prototype, writable: false },
  length: { value: EngineDate.length },
  now: { value: now },
  parse: { value: EngineDate.parse },
  UTC: { value: EngineDate.UTC },
});
EngineDate.prototype.constructor = Date;
delete globalThis.performance;

/** What one message writes, the next ones would read. */
function frozen(value) {
  if (typeof value === "object" && value !== null) Object.values(Object.freeze(value)).forEach(frozen);
  return value;
}

// -- runner.d.ts has the types

export { EngineDate, JSON_FRAME, Message, callHost, describe, framesOf, frozen, inspect };
export { contentType, hostCommands, hostKeys, hostValues, notices, quality, runnerHost, sender, tables, timeZones };

export function setClock(time) {
  instant = time;
}
