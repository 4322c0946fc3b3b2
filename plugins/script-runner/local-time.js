// Local time in a named zone: the global `localTime`, and the option `timeZone` of `toLocaleString` and its relatives.
//
// The engine has no locale data and ignores all options. With `timeZone`, these methods always give the time in that
// zone. They support a few common formats, and use the engine's for the others, so that existing scripts keep running.

/* global console */

import { quote } from "./results.js";
import { EngineDate, timeZones } from "./runner.js";

/** @typedef {ReturnType<typeof localTime>} LocalTime */

/** @param {number} number */
const pad = (number) => String(number).padStart(2, "0");

/** @type {Map<string, {date: (local: LocalTime) => string, separator: string}>} */
const LOCALES = new Map([
  ["en-US", { date: ({ year, month, day }) => `${month}/${day}/${year}`, separator: ", " }],
  ["en-GB", { date: ({ year, month, day }) => `${pad(day)}/${pad(month)}/${year}`, separator: ", " }],
  ["de-DE", { date: ({ year, month, day }) => `${day}.${month}.${year}`, separator: ", " }],
  ["sv-SE", { date: ({ date }) => date, separator: " " }],
]);

/**
 * @param {unknown} zone
 * @param {Date | number | string} [time]
 */
export function localTime(zone, time = Date.now()) {
  if (typeof zone !== "string") throw new TypeError(`the zone must be a name like "Europe/Berlin", not ${quote(zone)}`);
  const instant = new EngineDate(time).getTime();
  if (Number.isNaN(instant)) throw new RangeError("the time is not a valid date");
  const offsetSeconds = utcOffset(zone, instant);
  const shifted = new EngineDate(instant + offsetSeconds * 1000);
  const [date, clock] = shifted.toISOString().split("T");
  return {
    year: shifted.getUTCFullYear(),
    month: shifted.getUTCMonth() + 1,
    day: shifted.getUTCDate(),
    hour: shifted.getUTCHours(),
    minute: shifted.getUTCMinutes(),
    second: shifted.getUTCSeconds(),
    weekday: shifted.getUTCDay() || 7,
    date,
    time: clock.slice(0, 5),
    offsetMinutes: offsetSeconds / 60,
  };
}

/**
 * @param {string} zone
 * @param {number} instant
 */
function utcOffset(zone, instant) {
  try {
    return timeZones.utcOffset(zone.toWellFormed(), instant);
  } catch (error) {
    throw new RangeError(error instanceof Error ? error.message : String(error), { cause: error });
  }
}

/**
 * @param {LocalTime} local
 * @param {boolean} hasTwelveHours
 */
function formatClock({ hour, minute, second }, hasTwelveHours) {
  const rest = `:${pad(minute)}:${pad(second)}`;
  return hasTwelveHours ? `${hour % 12 || 12}${rest} ${hour < 12 ? "AM" : "PM"}` : pad(hour) + rest;
}

/**
 * @param {"toLocaleString" | "toLocaleDateString" | "toLocaleTimeString"} method
 * @param {(date: string, clock: string) => string[]} selectParts
 */
function supportTimeZone(method, selectParts) {
  const original = EngineDate.prototype[method];
  EngineDate.prototype[method] = function (/** @type {unknown} */ locale = "", /** @type {any} */ options = {}) {
    const { timeZone, hour12, ...others } = options ?? {};
    // The engine's result is in UTC, and existing scripts may depend on its format.
    if (timeZone === undefined || timeZone === "UTC" || Number.isNaN(this.getTime())) return original.call(this);
    const local = localTime(timeZone, this);
    const name = String(locale) || "en-US";
    const format = LOCALES.get(name);
    if (format === undefined || Object.keys(others).length > 0 || (hour12 && name !== "en-US")) {
      warnOnce(method);
      return original.call(new EngineDate(this.getTime() + Math.round(local.offsetMinutes * 60_000)));
    }
    return selectParts(format.date(local), formatClock(local, hour12 ?? name === "en-US")).join(format.separator);
  };
}

let hasWarned = false;

/** @param {string} method */
function warnOnce(method) {
  if (hasWarned) return;
  hasWarned = true;
  console.warn(`${method} does not support this locale or these options, and uses an American format; ` +
    "use the fields of localTime(zone, date), such as hour and weekday");
}

export function installLocalTime() {
  Object.assign(globalThis, { localTime });
  supportTimeZone("toLocaleString", (date, clock) => [date, clock]);
  supportTimeZone("toLocaleDateString", (date) => [date]);
  supportTimeZone("toLocaleTimeString", (_, clock) => [clock]);
}
