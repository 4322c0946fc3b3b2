// The logic of charts that needs no browser: time zones, addresses, zoom, gaps and shapes.

import assert from "node:assert/strict";
import { test } from "node:test";

import { barPath, linePaths, pointAt } from "../../gateway/console/lib/chart/shapes.js";
import { DAY_MS, fromWall, timeTicks } from "../../gateway/console/lib/chart/time.js";
import { linePoints, shareOn, stepPoints, withGaps } from "../../gateway/console/lib/history/series.js";
import {
  barPeriod, chartAddress, isoTime, joinKey, parseAddress, splitKey, stepFor, zoomed,
} from "../../gateway/console/lib/history/spec.js";

const at = Date.parse;
const UNSCALED = { x: String, y: String };
const parse = (address) => JSON.parse(JSON.stringify(parseAddress(new URLSearchParams(address.split("?")[1]))));

test("the time axis follows the zone, also when its clocks change", () => {
  const ticks = (from, to, zone) =>
    timeTicks(at(from), at(to), 4, zone, "en-GB").map(({ time, label }) => `${label}=${isoTime(time).slice(5, 16)}`);
  assert.deepEqual(ticks("2026-03-28T00:00Z", "2026-03-30T12:00Z", "Europe/Berlin"),
    ["29 Mar=03-28T23:00", "30 Mar=03-29T22:00"]);
  assert.deepEqual(ticks("2026-10-25T00:00Z", "2026-10-25T02:30Z", "Europe/Berlin"),
    ["02:00=10-25T00:00", "02:00=10-25T01:00", "03:00=10-25T02:00"]);
  assert.deepEqual(ticks("2025-09-01", "2026-06-01", "Asia/Kathmandu"),
    ["Oct=09-30T18:15", "2026=12-31T18:15", "Apr=03-31T18:15"]);
  // This day has no midnight.
  assert.equal(fromWall(at("2026-09-06T00:00Z"), "America/Santiago"), at("2026-09-06T04:00Z"));
});

test("an address keeps odd names, and names what it ignores", () => {
  const names = ["a/b &#?+", "m/s %2F 5%"];
  const spec = { values: [joinKey(...names)], consumption: ["meter/kWh"], per: "week", range: "90d", marks: false };
  assert.deepEqual(parse(chartAddress(spec)), { spec, ignored: [] });
  assert.deepEqual(splitKey(spec.values[0]), names);
  assert.deepEqual(parse("?value=x&value=a/b&value=a/b&range=0d&per=toString&from=soon&to=2026-01-01"),
    { spec: { values: ["a/b"], consumption: [] }, ignored: ["x", "from", "per", "range", "to"] });
  assert.deepEqual(parse(chartAddress({ values: [..."abcdefghijk"].map((name) => `d/${name}`) })).ignored, ["d/k"]);
});

test("zoom stays between 1970 and now, and above ten seconds", () => {
  const zoom = (from, to) => {
    const range = zoomed({ start: 100_000, end: 200_000 }, from, to, 230_000);
    return [at(range.from) / 1000, at(range.to) / 1000];
  };
  assert.deepEqual([zoom(0.2, 0.5), zoom(1, 2), zoom(-5, 6), zoom(0.5, 0.5)],
    [[120, 150], [130, 230], [0, 230], [140, 150]]);
});

test("long ranges use steps that the summaries of days can serve", () => {
  const spans = [1, 30, 365, 730, 5000].map((days) => ({ start: 0, end: days * DAY_MS }));
  assert.deepEqual(spans.map(stepFor), ["5m", "2h", "1d", "2d", "1mo"]);
  assert.deepEqual(spans.map((span) => barPeriod(span)), ["hour", "day", "day", "week", "month"]);
});

test("a line has only the gateway's gaps", () => {
  /** Each character is a step: a digit counts its readings, a dash holds the last one, and a space is a gap. */
  const stepsOf = (text, factor = 1) => [...text].flatMap((char, start) =>
    (char === " " ? [] : { start, end: start + 1, cells: char === "-" ? [1, null, null, null] : [1, 1, 1, char * factor] }));
  const gaps = (...rows) => linePoints(...rows).flatMap(([time, value]) => (value === null ? time : []));
  assert.deepEqual(gaps(stepsOf("111 11", 1440)), [3]);
  assert.deepEqual(gaps(stepsOf("111-11")), []);
  assert.deepEqual(gaps(stepsOf("1-1-1-1-1------------1")), []);
  assert.equal(linePoints(stepsOf("1-1-1-1-1------------1")).length, 18, "only the long silence is held");
  assert.deepEqual(gaps(stepsOf("1--- 1")), [4]);
  assert.equal(linePoints(stepsOf("1-----91411------------1--")).length, 26, "only changes are reported");
  const readings = [0.5, 3.5].map((time) => ({ start: time, end: time, cells: [1] }));
  assert.deepEqual(gaps(stepsOf("1- 1"), readings), [2]);
});

test("a step with a single reading shows it, and not the reading that was held before", () => {
  const steps = [[2400, 2400, 2400, 1], [2515, 4200, 4200, 1], [4086, 2401, 2401, 1], [2402, 2401, 2403, 2]]
    .map((cells, start) => ({ start, end: start + 1, cells }));
  assert.deepEqual(linePoints(steps).map(([, value]) => value), [2400, 4200, 2401, 2402]);
});

test("a state is interrupted by a gap, which does not count as off", () => {
  const steps = [0, 10, 40].map((start) => ({ start, end: start + 10, cells: [] }));
  const points = withGaps([[0, 0], [10, 1], [70, null]], steps);
  assert.deepEqual(points, [[0, 0], [10, 1], [20, null], [40, 1], [50, null]]);
  assert.equal(shareOn(points), 2 / 3);
});

test("the line, its band and the cursor leave a gap empty", () => {
  const series = { points: [[0, 5, { min: 4, max: 7 }], [10, 6], [11, null], [90, 8]] };
  const { line, band } = linePaths(series, UNSCALED);
  assert.deepEqual([line, band], ["M0 5L10 6M90 8", "M0 7L10 6L10 6L0 4z"]);
  assert.deepEqual([4, 6, 50, 89, 99].map((time) => pointAt(series, time, 2)?.[1]), [5, 6, undefined, 8, undefined]);
});

test("a state holds until it changes, and bars stand side by side", () => {
  const { points } = stepPoints([{ start: 0, end: 10, cells: [0.5, true] }, { start: 30, end: 40, cells: [0, 0] }], 50);
  assert.match(linePaths({ style: "steps", points }, UNSCALED).line, /^M0 0.5L10 0.5L10 1L30 1L30 0L.*50 0$/);
  assert.equal(shareOn(points), 0.5);
  const bars = [0, 1].map((index) => barPath([[50, 7, { start: 0, end: 100 }]], index, 2, UNSCALED));
  assert.deepEqual(bars, ["M12 0V7H50V0z", "M50 0V7H88V0z"]);
});
