// Turns responses of the history API into the series of charts.

/** @import { Point } from "../chart/shapes.js" */
/** @typedef {{start: number, end: number, cells: any[]}} Row A reading, or a step with one cell for each aggregate. */

export const LINE_AGGREGATES = "mean,min,max,count";
/** A silence is a gap if it is this many times as long as is usual for the value. */
const GAP_FACTOR = 5;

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

/** @type {(row: Row) => Point} */
export const toPoint = ({ start, end, cells: [value, min, max] }) =>
  [(start + end) / 2, value, { start, end, min, max }];

/**
 * Interrupts the line where the device was silent for much longer than usual.
 * @param {Row[]} rows Readings, or steps with `LINE_AGGREGATES`.
 * @returns {Point[]}
 */
export function linePoints(rows) {
  // The quartiles suit a sensor that reports only changes, whose quiet hours are no gaps.
  const usualDistance = quantile(rows.slice(1).map(({ start }, index) => start - rows[index].start), 0.75);
  const usualCount = quantile(rows.map(({ cells }) => cells[3] ?? 1), 0.25);
  const limit = (GAP_FACTOR * usualDistance) / usualCount;
  return rows.flatMap((row, index) =>
    (rows[index + 1]?.start - row.end > limit ? [toPoint(row), [row.end, null]] : [toPoint(row)]));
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
    if (row.start < row.end && row.end < next) points.push([row.end, level(row.cells.at(-1))]);
  }
  if (rows.length > 0) points.push([Math.max(end, rows[rows.length - 1].start), null]);
  return { points, texts };
}

/**
 * The share of the known time in which an on/off value was on.
 * @param {Point[]} points Steps.
 */
export function shareOn(points) {
  const onTimes = points.slice(1).map(([time], index) => (time - points[index][0]) * Number(points[index][1]));
  return onTimes.reduce((sum, time) => sum + time, 0) / Math.max(points[points.length - 1][0] - points[0][0], 1);
}
