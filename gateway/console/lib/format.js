// Formats numbers, times and text for display.

export const MIB = 2 ** 20;
export const HOUR_SECONDS = 3600;

const MISSING = "–";
const wholeNumbers = new Intl.NumberFormat("en", { maximumFractionDigits: 0 });
const threeDigits = new Intl.NumberFormat("en", { maximumSignificantDigits: 3 });
const shortNumbers = new Intl.NumberFormat("en", { notation: "compact", maximumSignificantDigits: 3 });

/** @typedef {number | null | undefined} MaybeNumber */

/**
 * Writes a value that would have too many zeros as 3.4e38. Returns `null` for other values.
 * @param {number} value
 * @param {number} digits
 */
export function withExponent(value, digits) {
  const size = Math.abs(value);
  return size >= 1e15 || (size > 0 && size < 1e-6) ? value.toExponential(digits - 1).replace(/\.?0*e\+?/, "e") : null;
}

/**
 * Rounds to three digits, but never before the decimal point: 0.123, 12.3, 12,345.
 * @param {MaybeNumber} value
 */
export function number(value) {
  if (typeof value !== "number") return MISSING;
  return withExponent(value, 3) ?? (Math.abs(value) >= 100 ? wholeNumbers : threeDigits).format(value);
}

/**
 * For little space: 12.3K.
 * @param {MaybeNumber} value
 */
export function shortNumber(value) {
  return typeof value === "number" ? withExponent(value, 3) ?? shortNumbers.format(value) : MISSING;
}

/**
 * @param {number} value
 * @param {string} singular
 * @param {string} [plural]
 */
export function count(value, singular, plural = `${singular}s`) {
  return `${number(value)} ${value === 1 ? singular : plural}`;
}

/** @param {MaybeNumber} value */
export function bytes(value) {
  if (typeof value !== "number") return MISSING;
  const units = ["B", "KiB", "MiB", "GiB", "TiB"];
  const exponent = Math.min(Math.floor(Math.log2(Math.max(value, 1)) / 10), units.length - 1);
  return `${number(value / 1024 ** exponent)} ${units[exponent]}`;
}

/**
 * Slow rates read better per minute.
 * @param {MaybeNumber} perSecond
 */
export function rate(perSecond) {
  if (typeof perSecond !== "number") return MISSING;
  if (perSecond > 0 && perSecond < 1) return `${number(Math.round(perSecond * 600) / 10)}/min`;
  return `${shortNumber(Math.round(perSecond * 10) / 10)}/s`;
}

/** @param {MaybeNumber} seconds */
export function duration(seconds) {
  if (typeof seconds !== "number") return MISSING;
  if (seconds < 120) return `${Math.round(seconds)} s`;
  if (seconds < 7200) return `${Math.round(seconds / 60)} min`;
  if (seconds < 172800) return `${Math.round(seconds / 3600)} h`;
  return `${number(Math.round(seconds / 86400))} days`;
}

/**
 * The date and time in the browser's language.
 * @param {string | number | null | undefined} time RFC 3339, or milliseconds since the epoch.
 * @param {string} [timeZone] By default, the browser's.
 */
export function dateTime(time, timeZone) {
  const date = new Date(time ?? NaN);
  if (isNaN(date.getTime())) return MISSING;
  return date.toLocaleString(undefined, { dateStyle: "medium", timeStyle: "medium", timeZone });
}

/** @param {string | number | null | undefined} time RFC 3339, or milliseconds since the epoch. */
export function ago(time) {
  const seconds = (Date.now() - new Date(time ?? NaN).getTime()) / 1000;
  if (isNaN(seconds)) return MISSING;
  if (Math.abs(seconds) < 2) return "just now";
  return seconds > 0 ? `${duration(seconds)} ago` : `in ${duration(-seconds)}`;
}

/**
 * `PENDING_ACCEPTANCE` gives `Pending acceptance`.
 * @param {string} constant
 */
export function sentenceCase(constant) {
  return capitalize(constant.toLowerCase().replaceAll("_", " "));
}

/**
 * The letters and digits of a name, for deriving an identifier from it. `Küche 1` gives `Kuche` and `1`.
 * @param {string} text
 * @returns {string[]}
 */
export function asciiWords(text) {
  return text.normalize("NFKD").replace(/\p{M}/gu, "").replaceAll("ß", "ss").match(/[A-Za-z0-9]+/g) ?? [];
}

/** @param {string} text */
export function capitalize(text) {
  return text.charAt(0).toUpperCase() + text.slice(1);
}

/**
 * @param {string} text
 * @param {number} maxChars
 */
export function shorten(text, maxChars) {
  return text.length > maxChars ? `${text.slice(0, maxChars)}…` : text;
}
