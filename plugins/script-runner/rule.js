// The `deciding` export: scripts with `decide`, which choose among the actions of a rule.

import { Context } from "./context.js";
import { localTime } from "./local-time.js";
import { asList, faultText, isObject, quote, refusePromise } from "./results.js";
import { EngineDate, setClock } from "./runner.js";
import { loadModule, parseSettings } from "./script.js";

/**
 * @typedef {import("./runner.js").DeviceValue} DeviceValue
 *
 * @typedef {object} Situation
 * @property {{tag: string, val?: string[]}} trigger
 * @property {{alias: string, value: DeviceValue | null}[]} values
 * @property {string | null} device
 * @property {Uint8Array} state
 * @property {number} now
 * @property {string} timeZone
 * @property {number | null} wakeAt
 */

/** @type {Record<string, any>} */
let script;
/** @type {unknown} */
let settings;

class RuleContext extends Context {
  /** @param {Situation} situation */
  constructor({ trigger, device, state, now, timeZone, wakeAt }) {
    super(settings, state);
    this.trigger = trigger.tag;
    this.changed = trigger.val ?? [];
    this.device = device ?? undefined;
    this.now = now;
    this.timeZone = timeZone;
    this.wakeAt = wakeAt;
  }

  get localTime() {
    return localTime(this.timeZone, this.now);
  }
}

/** @param {import("./script.js").Script} source */
export function loadRule(source) {
  script = loadModule(source, "decide", "write `export function decide(values, context)`");
}

export const deciding = {
  /** @param {string} text */
  configure(text) {
    settings = parseSettings(text, script.configure);
  },

  /** @param {Situation} situation */
  decide(situation) {
    setClock(situation.now);
    try {
      const values = Object.fromEntries(situation.values.map(({ alias, value }) => [alias, value?.val]));
      const context = new RuleContext(situation);
      const actions = asList(script.decide(values, context)).flatMap(toActions);
      return { actions, state: Context.save(context), wakeAt: toWakeTime(context.wakeAt) };
    } catch (error) {
      throw faultText(error);
    }
  },
};

/**
 * @param {unknown} result
 * @returns {{name: string, value: DeviceValue | null}[]}
 */
function toActions(result) {
  if (typeof result === "string") return [{ name: result.toWellFormed(), value: null }];
  refusePromise(result);
  if (!isObject(result)) {
    throw new TypeError(`decide must return an action's name or an object such as {heat: true}, not ${quote(result)}`);
  }
  return Object.entries(result).map(([name, value]) => ({ name: name.toWellFormed(), value: toValue(name, value) }));
}

/**
 * @param {string} action
 * @param {unknown} value
 * @returns {DeviceValue}
 */
function toValue(action, value) {
  if (typeof value === "boolean") return { tag: "on-off", val: value };
  if (typeof value === "string") return { tag: "text", val: value.toWellFormed() };
  if (typeof value === "number" && Number.isFinite(value)) return { tag: "number", val: value };
  throw new TypeError(`the value of ${action} must be a number, a boolean or a string, not ${quote(value)}`);
}

/** @param {unknown} time */
function toWakeTime(time) {
  if (time === undefined || time === null) return null;
  const instant = typeof time === "number" || time instanceof EngineDate ? new EngineDate(time).getTime() : NaN;
  if (!Number.isNaN(instant)) return instant;
  throw new TypeError(`context.wakeAt must be a Date, Unix milliseconds or null, not ${quote(time)}`);
}
