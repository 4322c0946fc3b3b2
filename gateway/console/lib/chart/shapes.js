// The geometry of a chart: its value axis, and the SVG paths of lines, bands, steps and bars.

/**
 * @typedef {object} Period What a point summarizes.
 * @property {number} start
 * @property {number} end
 * @property {number} [min]
 * @property {number} [max]
 */
/** @typedef {[timeMs: number, value: number | null, period?: Period]} Point A `null` value interrupts the line. */
/**
 * @typedef {object} Series
 * @property {string} name
 * @property {Point[]} points In order of time. Those of bars have a period.
 * @property {"line" | "steps" | "bars"} [style] A step holds until the next point.
 * @property {number} [colour] By default, the position in the chart.
 * @property {string} [summary] For the legend. By default, the last value.
 */
/** @typedef {{x: (time: number) => string, y: (value: number) => string}} Scales */

/** The width and height of the SVG's coordinates. */
export const SIZE = 1000;
const MAX_DOTTED_POINTS = 30;
/** The part of its period that a bar, or a group of bars, fills. */
const BAR_FILL = 0.76;
/** A smaller range cannot be divided into steps. */
const MIN_RANGE = 1e-305;

/** @param {number} value */
const finite = (value) => Math.min(Math.max(value, -Number.MAX_VALUE), Number.MAX_VALUE);

/**
 * Round values that enclose the range.
 * @param {number} low
 * @param {number} high
 */
export function axisValues(low, high) {
  if (high - low <= Math.max(Math.abs(high) * 1e-9, MIN_RANGE)) {
    const margin = Math.abs(high) > MIN_RANGE ? Math.abs(high) / 20 : 1;
    [low, high] = [low === 0 ? 0 : finite(low - margin), finite(high + margin)];
  }
  const roughStep = high / 4 - low / 4;
  const magnitude = 10 ** Math.floor(Math.log10(roughStep));
  const step = magnitude * ([1, 2, 5].find((factor) => factor * magnitude >= roughStep) ?? 10);
  const first = Math.floor(low / step);
  const length = Math.ceil(high / step) - first + 1;
  return Array.from({ length }, (_, index) => finite(Number(((first + index) * step).toPrecision(12))));
}

/**
 * The paths of a line or of steps.
 * @param {Series} series
 * @param {Scales} scales
 */
export function linePaths({ points, style }, { x, y }) {
  /** @type {[number, number, Period?][][]} */
  const runs = [[]];
  for (const [time, value, period] of points) {
    const run = runs[runs.length - 1];
    if (style === "steps" && run.length > 0) run.push([time, run[run.length - 1][1]]);
    if (value === null) runs.push([]);
    else run.push([time, value, period]);
  }
  const paths = { line: "", area: "", band: "", dots: "" };
  for (const run of runs.filter(({ length }) => length > 0)) {
    const trace = (/** @type {"min" | "max" | undefined} */ edge) =>
      run.map(([time, value, period]) => `${x(time)} ${y((edge && period?.[edge]) ?? value)}`);
    const corners = trace(undefined);
    paths.line += `M${corners.join("L")}`;
    paths.area += `M${corners.join("L")}V${SIZE}H${x(run[0][0])}z`;
    if (run.some(([, , period]) => period?.min !== period?.max)) {
      paths.band += `M${[...trace("max"), ...trace("min").reverse()].join("L")}z`;
    }
    if (style !== "steps" && (run.length === 1 || points.length <= MAX_DOTTED_POINTS)) {
      paths.dots += corners.map((corner) => `M${corner}h0`).join("");
    }
  }
  return paths;
}

/**
 * The bars of several series stand side by side.
 * @param {Point[]} points
 * @param {number} index
 * @param {number} count
 * @param {Scales} scales
 */
export function barPath(points, index, count, { x, y }) {
  return points.map(([middle, value, period]) => {
    if (value === null || !period) return "";
    const width = (BAR_FILL * (period.end - period.start)) / count;
    const left = middle + (index - count / 2) * width;
    return `M${x(left)} ${y(0)}V${y(value)}H${x(left + width)}V${y(0)}z`;
  }).join("");
}

/**
 * The point that a series shows at a time. There is none in a gap.
 * @param {Series} series
 * @param {number} time
 * @param {number} reach How far beyond the end of a line its last point still counts.
 * @returns {Point | undefined}
 */
export function pointAt({ points, style }, time, reach) {
  if (style === "bars") return points.find(([, , period]) => period && period.start <= time && time < period.end);
  const passed = points.filter(([at]) => at <= time).length;
  const neighbours = [points[passed - 1], ...(style === "steps" ? [] : [points[passed]])];
  const present = neighbours.filter((point) => point && point[1] !== null);
  const distance = (/** @type {Point} */ [at]) => Math.abs(at - time);
  present.sort((a, b) => distance(a) - distance(b));
  return present.find((point) => present.length === neighbours.length || distance(point) <= reach);
}
