// How long history is kept, and what it takes.

import { bytes, count, dateTime } from "./format.js";

/**
 * @typedef {{measurementsDays: number, guaranteedDays: number, setBy: string, configuredDays: number | null,
 *   oldestTime: string | null, bytesPerDay: number | null, spaceForDays: number | null}} Retention
 */

const YEAR_DAYS = 365;
const UNKNOWN = "Known after about six hours";

/** @param {number} days */
function period(days) {
  return days > 0 && days % YEAR_DAYS === 0 ? count(days / YEAR_DAYS, "year") : count(days, "day");
}

/** @param {number} days */
function estimate(days) {
  const years = Math.floor(days / YEAR_DAYS);
  return years > 20 ? "More than 20 years" : `About ${period(years < 2 ? days : years * YEAR_DAYS)}`;
}

/**
 * @param {number} days
 * @param {number} guaranteedDays
 */
function guarantee(days, guaranteedDays) {
  if (guaranteedDays === 0) return "; a nearly full store deletes history of any age";
  return guaranteedDays < days ? `; at least ${period(guaranteedDays)} if space runs low` : "";
}

/**
 * @param {Retention} retention
 * @returns {[string, import("./dom.js").Child][]}
 */
export function retentionFacts({ measurementsDays, guaranteedDays, oldestTime, bytesPerDay, spaceForDays }) {
  return [
    ["History is kept", period(measurementsDays) + guarantee(measurementsDays, guaranteedDays)],
    ["Oldest reading", oldestTime && dateTime(oldestTime)],
    ["History per day", bytesPerDay === null ? UNKNOWN : bytes(bytesPerDay)],
    ["Free space lasts", spaceForDays === null ? UNKNOWN : estimate(spaceForDays)],
  ];
}
