// The time axis, in any time zone. A wall time is what the zone's clocks show, counted in milliseconds as if in UTC.

export const MINUTE_MS = 60_000;
export const HOUR_MS = 60 * MINUTE_MS;
export const DAY_MS = 24 * HOUR_MS;
const FIRST_MONDAY_MS = 4 * DAY_MS;
/** The distances between labels, below a month. */
const LABEL_STEPS = [
  ...[1, 2, 5, 15, 30].map((seconds) => seconds * 1000),
  ...[1, 2, 5, 10, 15, 30].map((minutes) => minutes * MINUTE_MS),
  ...[1, 2, 3, 6, 12, 24, 48, 168, 336].map((hours) => hours * HOUR_MS),
];

/** @typedef {string | undefined} Zone Without a name, it is the browser's. */

/** @type {Map<Zone, Intl.DateTimeFormat>} They are slow to create. */
const offsetFormats = new Map();

/**
 * @param {number} time
 * @param {Zone} timeZone
 */
export function toWall(time, timeZone) {
  const format = offsetFormats.get(timeZone) ?? new Intl.DateTimeFormat("en", { timeZone, timeZoneName: "longOffset" });
  offsetFormats.set(timeZone, format);
  const [, sign, hours = 0, minutes = 0] = /GMT(.)(\d+):(\d+)/.exec(format.format(time)) ?? [];
  return time + (sign === "+" ? 1 : -1) * (Number(hours) * HOUR_MS + Number(minutes) * MINUTE_MS);
}

/**
 * A wall time that occurs twice gives the first occurrence, and one that is skipped moves forward.
 * @param {number} wall
 * @param {Zone} zone
 */
export function fromWall(wall, zone) {
  const candidates = [wall - DAY_MS, wall + DAY_MS].map((near) => wall - (toWall(near, zone) - near));
  return candidates.find((time) => toWall(time, zone) === wall) ?? candidates[0];
}

/**
 * @param {number} first
 * @param {number} last
 * @param {number} roughStep
 */
function roundWallTimes(first, last, roughStep) {
  const walls = [];
  const step = LABEL_STEPS.find((ms) => ms >= roughStep);
  if (step) {
    const aligned = Math.floor((first - FIRST_MONDAY_MS) / step) * step + FIRST_MONDAY_MS;
    for (let wall = aligned; wall <= last; wall += step) walls.push(wall);
    return walls;
  }
  const roughMonths = roughStep / (31 * DAY_MS);
  const months = [1, 2, 3, 6].find((count) => count >= roughMonths) ?? 12 * Math.ceil(roughMonths / 12);
  const year = new Date(first).getUTCFullYear();
  for (let month = 0; Date.UTC(year, month) <= last; month += months) walls.push(Date.UTC(year, month));
  return walls;
}

/**
 * Round times with their labels.
 * @param {number} start
 * @param {number} end
 * @param {number} maxCount
 * @param {Zone} zone
 * @param {string} [locale]
 */
export function timeTicks(start, end, maxCount, zone, locale) {
  const shortestStep = (end - start) / maxCount;
  // Labels with seconds are wider.
  const roughStep = shortestStep <= MINUTE_MS / 2 ? 1.3 * shortestStep : shortestStep;
  const first = toWall(start, zone);
  // Steps of up to an hour stay even when the clocks change.
  const times = roughStep <= HOUR_MS
    ? roundWallTimes(first, first + end - start, roughStep).map((wall) => wall - first + start)
    : roundWallTimes(first, toWall(end, zone), roughStep).map((wall) => fromWall(wall, zone));
  return times.filter((time) => time >= start && time <= end).map((time) => {
    const wall = new Date(toWall(time, zone));
    /** @type {Intl.DateTimeFormatOptions} */
    let options = { timeStyle: roughStep <= MINUTE_MS / 2 ? "medium" : "short" };
    if (roughStep > 14 * DAY_MS) options = wall.getUTCMonth() === 0 ? { year: "numeric" } : { month: "short" };
    else if (roughStep > DAY_MS / 2 || wall.getTime() % DAY_MS === 0) options = { month: "short", day: "numeric" };
    return { time, label: wall.toLocaleString(locale, { ...options, timeZone: "UTC" }) };
  });
}

/**
 * Describes a moment or a period. Whole days have no time of day.
 * @param {number} start
 * @param {number} end
 * @param {Zone} timeZone
 */
export function periodText(start, end, timeZone) {
  const isWholeDays = end > start && [start, end].every((time) => toWall(time, timeZone) % DAY_MS === 0);
  const timeStyle = end - start < MINUTE_MS ? "medium" : "short";
  return new Intl.DateTimeFormat(undefined, { timeZone, dateStyle: "medium", ...(!isWholeDays && { timeStyle }) })
    .formatRange(start, isWholeDays ? end - 1 : end);
}
