// Recognizes the times of clocks that are not set. plugins/readings/src/time/plausibility.rs explains the rules.

import { excerpt, report } from "./notices.js";

const YEAR_MS = 365 * 86_400_000;
const MAX_SKEW_MS = 600_000;
const EARLIEST = Date.UTC(2001, 1);
const EARLIEST_ARRIVAL = Date.UTC(2026, 0);
const LATEST_WITHOUT_CLOCK = Date.UTC(2036, 0);
/** The gateway's API accepts the years 1970 to 2261. */
const END_OF_RANGE = Date.UTC(2262, 0);

/** How the author of a script can trust implausible times. */
export const TRUST_IN_SCRIPT = "add `export const trustTime = true` to the script";

/**
 * Returns the time at which to store a reading.
 * @param {number} time NaN for a placeholder that a device sends while it has no time.
 * @param {unknown} written The time as the device or the script has it.
 * @param {number} arrival
 * @param {boolean} isTrusted
 * @param {string} remedy How the user can trust such times.
 */
export function chooseTime(time, written, arrival, isTrusted, remedy) {
  if (isTrusted && time >= 0 && time < END_OF_RANGE) return time;
  const latest = arrival >= EARLIEST_ARRIVAL ? Math.min(arrival + YEAR_MS, END_OF_RANGE) : LATEST_WITHOUT_CLOCK;
  if (!(time >= EARLIEST && time < latest)) {
    report("time:implausible", `${describe(written)} looks like a clock that is not set or a running time, so the ` +
      `time of arrival is used; set the device's clock, or ${remedy} if such times are right`);
    return arrival;
  }
  if (time > arrival + MAX_SKEW_MS) {
    report("time:ahead", `${describe(written)} is ahead of the gateway's clock, and is stored as it is; check both ` +
      `clocks and the time zone, or ${remedy}`);
  } else if (time < arrival - 10 * YEAR_MS) {
    report("time:old",
      `${describe(written)} is more than ten years ago, and is stored as it is; check both clocks, or ${remedy}`);
  }
  return time;
}

/** @param {any} written */
function describe(written) {
  return `the time ${excerpt(String(written?.toJSON?.() ?? written))}`;
}
