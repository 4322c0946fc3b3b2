// Turns responses of the history API into the series of charts.

/** @import { Point } from "../chart/shapes.js" */
/** @typedef {{start: number, end: number, cells: any[]}} Row A reading, or a step with one cell for each aggregate. */

export const LINE_AGGREGATES = "average,min,max,count";
/** The readings of a regular sensor are joined directly if they are at most this many usual intervals apart. */
const JOIN_FACTOR = 5;
/** Fewer readings do not show whether they are regular. */
const MIN_REGULAR_ROWS = 5;

/**
 * The rows in which one of the values has data.
 * @param {{rows: any[], values: {columns: string[]}[]}} response
 * @param {number} index
 * @returns {Row[]}
 */
export function rowsOf({ rows, values }, index) {
  const { columns } = values[index];
  return rows.filter((row) => row[columns[0]] !== null).map((row) =>
    ({ start: Date.parse(row.time), end: Date.parse(row.end ?? row.time), cells: columns.map((name) => row[name]) }));
}

/** @type {(numbers: number[], share: number) => number} */
const quantile = (numbers, share) => [...numbers].sort((a, b) => a - b)[Math.floor(share * (numbers.length - 1))];

/**
 * A reading from an earlier step can pull the average outside the step's own readings. So the band includes it, and a
 * step with a single reading shows that reading, which would otherwise appear one reading late.
 * @param {Row} row
 * @returns {Point}
 */
export function toPoint({ start, end, cells: [average, min, max, count] }) {
  const value = count === 1 ? min : average;
  const band = typeof min === "number" && { min: Math.min(min, value), max: Math.max(max, value) };
  return [(start + end) / 2, value, { start, end, ...band }];
}

/**
 * The times for which the gateway has no average, because the value was stale or unavailable.
 * @param {Row[]} steps
 */
function gapsOf(steps) {
  const starts = [-Infinity, ...steps.map(({ end }) => end)];
  const between = starts.map((start, index) => ({ start, end: steps[index]?.start ?? Infinity }));
  return between.filter(({ start, end }) => start < end);
}

/**
 * The longest distance at which readings are joined by a slope. It is 0 for a sensor that reports only changes.
 * @param {Row[]} rows Those with readings.
 */
function joinLimit(rows) {
  const distances = rows.slice(1).map(({ start }, index) => start - rows[index].start);
  const counts = rows.map(({ cells }) => cells[3] ?? 1);
  const usualDistance = quantile(distances, 0.9);
  const usualCount = quantile(counts, 0.25);
  const isRegular = rows.length >= MIN_REGULAR_ROWS && usualDistance <= 2 * quantile(distances, 0.1) &&
    quantile(counts, 0.75) <= 1.25 * usualCount + 1;
  return isRegular ? (JOIN_FACTOR * usualDistance) / usualCount : 0;
}

/**
 * Holds a reading through a long silence, and interrupts the line at the gateway's gaps.
 * @param {Row[]} steps With `LINE_AGGREGATES`.
 * @param {Row[]} [readings] To be drawn in place of the steps that contain them.
 * @returns {Point[]}
 */
export function linePoints(steps, readings) {
  const reported = readings ?? steps.filter(({ cells }) => cells[3]);
  const limit = joinLimit(reported);
  const lastEnd = steps.at(-1)?.end ?? 0;
  let following = 0;
  const held = steps.filter(({ start, cells }) => {
    while (reported[following]?.start <= start) following += 1;
    const silence = (reported[following]?.start ?? lastEnd) - (reported[following - 1]?.end ?? steps[0].start);
    return !cells[3] && silence > limit;
  });
  const rows = [...reported, ...held].sort((a, b) => a.start - b.start);
  const gaps = gapsOf(steps);
  return rows.flatMap((row, index) => {
    const next = rows[index + 1]?.start;
    const hasGap = gaps.some(({ start }) => row.start < start && start <= next);
    return hasGap ? [toPoint(row), [row.end, null]] : [toPoint(row)];
  });
}

/**
 * A state holds until its next change. Texts become their positions in `texts`.
 * @param {Row[]} rows Changes, or steps whose last cell is the last state.
 * @param {number} end
 */
export function stepPoints(rows, end) {
  const states = rows.map(({ cells }) => cells[0]);
  // Decoders read the choice `off` as on/off, so a text can have both kinds of states.
  const texts = states.some((state) => typeof state === "string") ? [...new Set(states)].sort() : [];
  const level = (/** @type {unknown} */ state) => (texts.length > 0 ? texts.indexOf(state) : Number(state));
  /** @type {Point[]} */
  const points = [];
  for (const [index, row] of rows.entries()) {
    points.push([row.start, level(row.cells[0])]);
    const next = rows[index + 1]?.start ?? end;
    if (row.start < row.end && row.end < next) points.push([row.end, level(row.cells.at(-1) ?? row.cells[0])]);
  }
  if (rows.length > 0) points.push([Math.max(end, rows[rows.length - 1].start), null]);
  return { points, texts };
}

/**
 * Interrupts a state where the gateway has no average.
 * @param {Point[]} points From `stepPoints`.
 * @param {Row[]} steps
 */
export function withGaps(points, steps) {
  return gapsOf(steps).reduce((kept, { start, end }) => {
    const before = kept.filter(([time]) => time < start);
    const held = kept.filter(([time]) => time <= end).at(-1)?.[1] ?? null;
    /** @type {Point[]} */
    const edges = [];
    if ((before.at(-1)?.[1] ?? null) !== null) edges.push([start, null]);
    if (held !== null) edges.push([end, held]);
    return [...before, ...edges, ...kept.filter(([time]) => time > end)];
  }, points);
}

/**
 * The share of the known time in which an on/off value was on.
 * @param {Point[]} points Steps.
 */
export function shareOn(points) {
  let onTime = 0;
  let knownTime = 0;
  for (const [index, [time, value]] of points.slice(0, -1).entries()) {
    if (value === null) continue;
    knownTime += points[index + 1][0] - time;
    onTime += (points[index + 1][0] - time) * value;
  }
  return onTime / Math.max(knownTime, 1);
}
