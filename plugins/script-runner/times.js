// Reads the times that a codec returns. The rules are those of plugins/readings/src/time, without named time zones.

import { excerpt } from "./notices.js";
import { chooseTime } from "./plausibility.js";
import { PayloadError } from "./results.js";
import { EngineDate } from "./runner.js";
import { readFlag, readSetting } from "./settings.js";
import { NO_READING, parseNumber } from "./values.js";

const MAX_TIME_LENGTH = 128;
const UNREADABLE = "is neither a known spelling of a time nor a Unix time; describe it with `timeFormat`";
const MONTHS = "january february march april may june july august september october november december".split(" ");
const WEEKDAYS = "monday tuesday wednesday thursday friday saturday sunday".split(" ");
/** Offsets in hours. */
const ZONES = new Map(Object.entries({
  z: 0, ut: 0, utc: 0, gmt: 0, wet: 0, west: 1, cet: 1, cest: 2, eet: 2, eest: 3,
  edt: -4, est: -5, cdt: -5, mdt: -6, mst: -7, pdt: -7, pst: -8,
}));
const OFFSET = /^([+-])(\d(?=\d\d(?!\d))|\d\d?):?(\d\d)?/;
const TIME_OF_DAY = /^(\d\d?)([:.\-_ ])(\d\d?)(?:\2(\d\d?)(?:[.,:](\d+))?)?(?!\d)/;
const COMPACT_TIME_OF_DAY = /^(\d\d)()(\d\d)(?:(\d\d)[.,]?(\d*))?(?!\d)/;
const COMPACT = /^20\d{6}(?:\d{4}|\d{6}(?:\.\d+|\d{3})?)?$/;
/** The field that each numeric directive of `timeFormat` sets, and its digits. */
const DIRECTIVES = /** @type {Record<string, [NumericField, RegExp]>} */ ({
  Y: ["year", /^\d{4}/], y: ["year", /^\d\d?/], m: ["month", /^\d\d?/], d: ["day", /^\d\d?/], e: ["day", /^\d\d?/],
  H: ["hour", /^\d\d?/], I: ["hour", /^\d\d?/], M: ["minute", /^\d\d?/], S: ["second", /^\d\d?/],
});

/** @typedef {"year" | "month" | "day" | "hour" | "minute" | "second"} NumericField */

/** The unread part of a text, and the parts of a time that have been found in it. */
class Scanner {
  year = 0;
  month = 0;
  day = 0;
  hour = 0;
  minute = 0;
  second = 0;
  fraction = "";
  /** @type {boolean | undefined} */
  isAfternoon;
  /** @type {number | undefined} In minutes east of UTC. */
  offset;
  hasUnknownZone = false;

  /** @param {string} text */
  constructor(text) {
    this.rest = text;
  }

  /** @param {RegExp} pattern Must be anchored at the start. */
  take(pattern) {
    const found = pattern.exec(this.rest);
    if (found) this.rest = this.rest.slice(found[0].length);
    return found;
  }

  readTimeOfDay() {
    const found = this.take(TIME_OF_DAY) ?? this.take(COMPACT_TIME_OF_DAY);
    if (!found) return false;
    [this.hour, this.minute, this.second] = [found[1], found[3], found[4] ?? 0].map(Number);
    this.fraction = found[5] ?? "";
    return true;
  }

  readOffset() {
    const found = this.take(OFFSET);
    if (!found) return false;
    const [, sign, hours, minutes = 0] = found;
    this.offset = (sign === "-" ? -1 : 1) * (Number(hours) * 60 + Number(minutes));
    return Number(hours) <= 14 && Number(minutes) < 60;
  }

  /**
   * Reads a month, a weekday, `AM`, `PM` or a zone.
   * @param {boolean} allowsUnknownZone
   */
  readName(allowsUnknownZone) {
    const written = this.take(/^[a-z]+/i)?.[0] ?? "";
    const word = written.toLowerCase();
    const isShortFor = (/** @type {string} */ name) => word.length >= 3 && name.startsWith(word);
    if (MONTHS.some(isShortFor)) this.month = MONTHS.findIndex(isShortFor) + 1;
    else if (word === "am" || word === "pm") this.isAfternoon = word === "pm";
    else if (ZONES.has(word)) this.offset ??= Number(ZONES.get(word)) * 60;
    else if (!WEEKDAYS.some(isShortFor) && !/^(?:t|at|of|st|nd|rd|th)$/.test(word)) {
      this.hasUnknownZone = true;
      return allowsUnknownZone && /^[A-Z]{3,5}$/.test(written);
    }
    return true;
  }

  /** Returns the date and time as if they were in UTC, or nothing if they do not exist. */
  toLocalTime() {
    const { year, month, day, minute, second, isAfternoon } = this;
    const hour = isAfternoon !== undefined && this.hour <= 12 ? (this.hour % 12) + (isAfternoon ? 12 : 0) : this.hour;
    const date = new EngineDate(0);
    date.setUTCFullYear(year, month - 1, day);
    const isDate = date.getUTCMonth() === month - 1 && date.getUTCDate() === day;
    if (!isDate || minute > 59 || second > 60 || (hour > 23 && hour + minute + second !== 24)) return undefined;
    return date.setUTCHours(hour, minute, Math.min(second, 59), Number(this.fraction.padEnd(3, "0").slice(0, 3)));
  }
}

/**
 * Reads a time whose spelling has only one meaning. Returns the reason if it has not.
 * @param {string} text
 */
function recognize(text) {
  const whole = text.split(" (")[0];
  const scanner = new Scanner(whole);
  /** @type {string[]} */
  const date = [];
  let hasPoints = false;
  let hasTime = false;
  while (scanner.rest !== "") {
    const before = whole.slice(0, whole.length - scanner.rest.length);
    const hasDate = date.length + Math.sign(scanner.month) >= 3;
    const isHour = /^\d\d?:/.test(scanner.rest) && !before.endsWith(":");
    let isRead;
    if (/^\d/.test(scanner.rest) && !hasTime && (hasDate || isHour)) {
      isRead = hasTime = scanner.readTimeOfDay();
    } else if (/^\d/.test(scanner.rest)) {
      const numbers = scanner.take(/^(\d{4})(\d\d)(\d\d)/) ?? scanner.take(/^(\d{4}|\d\d?)(?!\d)/);
      if (date.length === 1) hasPoints = before.trimEnd().endsWith(".");
      date.push(...(numbers?.slice(1) ?? []));
      isRead = numbers !== null;
    } else if (/^[a-z]/i.test(scanner.rest)) {
      isRead = scanner.readName(hasTime);
    } else if (/^[+-]\d/.test(scanner.rest) && hasTime && (hasDate || !/[a-z\d]$/i.test(before))) {
      isRead = scanner.readOffset();
    } else {
      isRead = scanner.take(/^[\0-\x7f年月日\xa0\u202f]/) !== null;
    }
    if (!isRead) return UNREADABLE;
  }
  if (date.length + Math.sign(scanner.month) !== 3) return UNREADABLE;
  const ordered = orderDate(date, scanner.month, hasPoints);
  if (!ordered) {
    return "does not show the order of day, month and year; set `timeFormat`, for example to `%d/%m/%Y %H:%M:%S`";
  }
  [scanner.year, scanner.month, scanner.day] = ordered;
  return scanner;
}

/**
 * Returns year, month and day, unless their order is uncertain.
 * @param {string[]} date
 * @param {number} namedMonth 0 unless the text has the name of a month.
 * @param {boolean} hasPoints
 */
function orderDate(date, namedMonth, hasPoints) {
  const [first, second, third] = date.map(Number);
  const yearIndex = date.findIndex((digits) => digits.length === 4);
  if (namedMonth > 0) return [[first, namedMonth, second], [second, namedMonth, first]][yearIndex];
  if (yearIndex === 0) return [first, second, third];
  if (yearIndex !== 2) return undefined;
  if (hasPoints || first > 12 || first === second) return [third, second, first];
  return second > 12 ? [third, first, second] : undefined;
}

/** @param {string} text */
function parseFormat(text) {
  const pattern = text.replaceAll("%F", "%Y-%m-%d").replaceAll("%T", "%H:%M:%S").replaceAll(".%f", "");
  const unknown = /%(?![YymbBdeHIMSfpaAzZ]).?/.exec(pattern);
  if (unknown) throw new Error(`\`${unknown[0]}\` is not one of %Y %y %m %b %d %H %I %M %S %f %p %a %z %Z %F %T`);
  if (![/%[Yy]/, /%[mbB]/, /%[de]/].every((directive) => directive.test(pattern))) {
    throw new Error("must have a year, a month and a day, as in `%d/%m/%Y %H:%M:%S`");
  }
  return pattern.match(/%?[^]/g) ?? [];
}

/**
 * Returns nothing if the text has another format.
 * @param {string[]} format
 * @param {string} text
 */
function readFormatted(format, text) {
  const scanner = new Scanner(text);
  for (const [index, part] of format.entries()) {
    const directive = part[1];
    if (part === " ") {
      scanner.take(/^\s*/);
    } else if (directive === undefined) {
      if (scanner.take(/^[^]/)?.[0] !== part) return undefined;
    } else if (directive in DIRECTIVES) {
      const [field, digits] = DIRECTIVES[directive];
      scanner[field] = Number(scanner.take(digits)?.[0]);
      if (Number.isNaN(scanner[field])) return undefined;
      if (directive === "y") scanner.year += scanner.year < 69 ? 2000 : 1900;
      if (directive === "S" && !/[.,]/.test(format[index + 1])) {
        scanner.fraction = scanner.take(/^[.,](\d+)/)?.[1] ?? "";
      }
    } else if (directive === "f") {
      scanner.fraction = scanner.take(/^\d*/)?.[0] ?? "";
    } else {
      const isZone = directive === "z" || directive === "Z";
      if (!(isZone && /^[+-]/.test(scanner.rest) ? scanner.readOffset() : scanner.readName(isZone))) return undefined;
    }
  }
  return scanner.rest === "" ? scanner : undefined;
}

/** @param {string} text */
function parseZone(text) {
  const scanner = new Scanner(text);
  if (text === "UTC") return 0;
  if (scanner.readOffset() && scanner.rest === "") return scanner.offset;
  throw new Error(`\`${text}\` is not an offset such as \`+01:00\`; codecs do not know the names of zones`);
}

/**
 * Converts a Unix time in seconds, milliseconds, microseconds or nanoseconds.
 * @param {number} number
 */
function fromUnix(number) {
  if (number < 1e11) return Math.round(number * 1e3);
  if (number < 1e14) return Math.round(number);
  return Math.round(number / (number < 1e17 ? 1e3 : 1e6));
}

export class TimeReader {
  /** @param {Record<string, unknown>} settings */
  constructor(settings) {
    this.zone = readSetting(settings, "timeZone", "a string", parseZone);
    this.format = readSetting(settings, "timeFormat", "a string", parseFormat);
    this.isTrusted = readFlag(settings, "trustTime");
  }

  /**
   * Returns the time at which to store a reading. That is `arrival` if the device's time is implausible.
   * @param {unknown} value
   * @param {number} arrival
   */
  read(value, arrival) {
    const time = value instanceof EngineDate ? value.getTime() : this.#interpret(String(value).trim());
    if (typeof time === "string") throw new PayloadError(`time: ${excerpt(String(value))} ${time}`);
    return this.choose(time, value, arrival);
  }

  /**
   * @param {number} time
   * @param {unknown} written
   * @param {number} arrival
   */
  choose(time, written, arrival) {
    return chooseTime(time, written, arrival, this.isTrusted, "set `trustTime` to true");
  }

  /**
   * Returns the time, NaN for a placeholder, or the reason why the text is not read.
   * @param {string} text
   */
  #interpret(text) {
    if (text.length > MAX_TIME_LENGTH) return UNREADABLE;
    const formatted = this.format && readFormatted(this.format, text);
    if (formatted) return this.#convert(formatted) ?? "does not fit `timeFormat`";
    const recognized = recognize(text);
    const time = typeof recognized === "string" ? recognized : this.#convert(recognized) ?? UNREADABLE;
    if (COMPACT.test(text) && Number.isFinite(time)) return time;
    const number = parseNumber(/^\/Date\((\d+)/.exec(text)?.[1] ?? text);
    if (typeof number !== "string" && number.unit === undefined) return fromUnix(Number(number.value));
    if (number === "notFinite" || NO_READING.test(text)) return NaN;
    // Reading another spelling than ISO 8601 would hide that the format has day and month in the wrong order.
    return this.format && !/^\d{4}-\d\d-\d\d/.test(text) ? "does not fit `timeFormat`" : time;
  }

  /** @param {Scanner} fields */
  #convert(fields) {
    if (fields.month === 0 && fields.day === 0) return NaN;
    const offset = fields.offset ?? this.zone;
    if (offset === undefined && fields.hasUnknownZone) {
      return "names a zone that is unknown or ambiguous; set `timeZone`";
    }
    const local = fields.toLocalTime();
    return local === undefined ? undefined : local - (offset ?? 0) * 60_000;
  }
}
