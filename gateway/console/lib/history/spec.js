// What a chart shows. The address of the Charts page and a pinned chart have the same fields.

import { DAY_MS, HOUR_MS, MINUTE_MS } from "../chart/time.js";

/**
 * @typedef {object} ChartSpec
 * @property {string[]} [values] Each is `DEVICE/VALUE`.
 * @property {string[]} [consumption] Counters whose increase is drawn as bars.
 * @property {string} [per] The time that one bar covers.
 * @property {string} [range] The time up to now, or `all`.
 * @property {string} [from]
 * @property {string} [to]
 * @property {boolean} [marks]
 */
/**
 * @typedef {object} RecordSpec What a monthly record adds to a chart's values.
 * @property {string} month Empty for the last month.
 * @property {string[]} above One for each of `values` and then of `consumption`. An empty text is no limit.
 * @property {string[]} below
 */
/** @typedef {{start: number, end: number}} Span */

/** A chart has this many colours. */
export const MAX_VALUES = 10;
export const DEFAULT_RANGE = "24h";
/** @type {Record<string, string>} */
export const RANGES = {
  "15m": "Last 15 minutes", "1h": "Last hour", "6h": "Last 6 hours", "24h": "Last 24 hours", "7d": "Last 7 days",
  "30d": "Last 30 days", "90d": "Last 90 days", "1y": "Last 12 months", all: "All stored time",
};
/** @type {Record<string, string>} */
export const PERIOD_STEPS = { hour: "1h", day: "1d", week: "1w", month: "1mo" };
/** @type {Record<string, number>} */
const UNIT_MS = { s: 1000, m: MINUTE_MS, h: HOUR_MS, d: DAY_MS, w: 7 * DAY_MS, mo: 31 * DAY_MS, y: 365 * DAY_MS };
const STEPS = "1s 2s 5s 10s 30s 1m 2m 5m 10m 30m 1h 2h 3h 6h 1d 2d 1w 1mo".split(" ");
const MAX_POINTS = 500;
const MIN_ZOOM_MS = 10_000;

/** @param {string} text Such as `7d`. */
export const lengthOf = (text) => parseInt(text) * UNIT_MS[text.replace(/\d+/, "")];

/** @param {number} time The gateway has no times before 1970. */
export const isoTime = (time) => new Date(Math.max(time, 0)).toISOString().replace(".000", "");

/**
 * `DEVICE/VALUE` is split at the last slash, so one in the value's name is escaped.
 * @param {string} device
 * @param {string} name
 */
export function joinKey(device, name) {
  return `${device}/${name.replace(/\/|%(?=2F|25)/g, encodeURIComponent)}`;
}

/** @param {string} key */
export function splitKey(key) {
  const slash = key.lastIndexOf("/");
  return [key.slice(0, Math.max(slash, 0)), key.slice(slash + 1).replace(/%2F|%25/g, decodeURIComponent)];
}

/** @param {ChartSpec} spec */
function valuesQuery({ values = [], consumption = [] }) {
  return new URLSearchParams([
    ...values.map((key) => ["value", key]),
    ...consumption.map((key) => ["consumption", key]),
  ]);
}

/**
 * @param {ChartSpec} spec
 * @param {Partial<RecordSpec>} [record]
 */
export function recordAddress(spec, { month, above = [], below = [] } = {}) {
  const query = valuesQuery(spec);
  if (month) query.set("month", month);
  for (const [name, limits] of Object.entries({ above, below })) {
    if (limits.some(Boolean)) for (const limit of limits) query.append(name, limit);
  }
  return `#/charts/record?${query}`.replace(/%2F|%3A/g, decodeURIComponent);
}

/** @param {ChartSpec} spec */
export function chartAddress({ values, consumption, per, range, from, to, marks }) {
  const query = valuesQuery({ values, consumption });
  for (const [name, value] of Object.entries({ per, range, from, to, marks })) {
    if (value !== undefined) query.set(name, String(value));
  }
  return `#/charts?${query}`.replace(/%2F|%3A/g, decodeURIComponent);
}

/**
 * Reads an address. `ignored` names the parameters that are invalid.
 * @param {URLSearchParams} query
 */
export function parseAddress(query) {
  /** @type {string[]} */
  const ignored = [];
  /** @type {(name: string, isValid: (text: string) => boolean) => string | undefined} */
  const read = (name, isValid) => {
    const text = query.get(name) ?? undefined;
    if (text === undefined || isValid(text)) return text;
    ignored.push(name);
  };
  /** @type {(name: string, max: number) => string[]} */
  const keys = (name, max) => {
    const given = [...new Set(query.getAll(name))];
    const kept = given.filter((key) => splitKey(key).every(Boolean)).slice(0, max);
    ignored.push(...given.filter((key) => !kept.includes(key)));
    return kept;
  };
  /** @type {(name: string, after: number) => string | undefined} */
  const time = (name, after) => {
    const text = read(name, (text) => /^(19|20|21)\d\d-/.test(text) && Date.parse(text) > after);
    return text && isoTime(Date.parse(text));
  };
  const values = keys("value", MAX_VALUES);
  const from = time("from", -1);
  /** @type {ChartSpec} */
  const spec = {
    values,
    consumption: keys("consumption", MAX_VALUES - values.length),
    per: read("per", (text) => Object.hasOwn(PERIOD_STEPS, text)),
    range: read("range", (text) => !from && /^(all|[1-9]\d{0,3}[mhdy])$/.test(text)),
    from,
    to: time("to", Date.parse(from ?? "")),
    marks: query.get("marks") === "false" ? false : undefined,
  };
  return { spec, ignored };
}

/** @param {string} range */
export const rangeText = (range) => RANGES[range] ?? `Last ${range}`;

/**
 * @param {ChartSpec} spec
 * @param {number} now
 * @param {number} firstStored Only the range `all` needs it.
 * @returns {Span}
 */
export function spanOf({ range = DEFAULT_RANGE, from, to }, now, firstStored) {
  if (from) return { start: Date.parse(from), end: to ? Date.parse(to) : Math.max(now, Date.parse(from) + MINUTE_MS) };
  const start = range === "all" ? Math.min(firstStored, now - MINUTE_MS) : now - lengthOf(range);
  return { start: Math.max(start, 0), end: now };
}

/**
 * The fields for a part of a span, given by positions from 0 to 1. Positions outside it widen or move the span, but
 * not further into the future.
 * @param {Span} span
 * @param {number} from
 * @param {number} to
 * @param {number} now
 */
export function zoomed({ start, end }, from, to, now) {
  const length = Math.max((to - from) * (end - start), MIN_ZOOM_MS);
  const last = Math.max(Math.min(start + to * (end - start), Math.max(now, end)), length);
  const unit = length > 2 * HOUR_MS ? MINUTE_MS : 1000;
  const rounded = (/** @type {number} */ time) => isoTime(Math.round(time / unit) * unit);
  return { range: undefined, from: rounded(last - length), to: rounded(Math.min(last, Math.max(now, end))) };
}

/** @param {Span} span */
export function stepFor({ start, end }) {
  return STEPS.find((step) => (end - start) / lengthOf(step) <= MAX_POINTS) ?? "1y";
}

/**
 * The wanted period of a bar, or a longer one if the bars would be too thin.
 * @param {Span} span
 * @param {string} [wanted]
 */
export function barPeriod({ start, end }, wanted = end - start > 2 * DAY_MS ? "day" : "hour") {
  const periods = Object.keys(PERIOD_STEPS);
  const fits = (/** @type {string} */ period) => (end - start) / lengthOf(PERIOD_STEPS[period]) <= MAX_POINTS;
  return periods.slice(periods.indexOf(wanted)).find(fits) ?? "month";
}
