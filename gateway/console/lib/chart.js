// A line chart over time. The lines are an SVG that stretches; the labels are HTML, so they keep their size.

import { fill, h, svg } from "./dom.js";
import { dateTime, number } from "./format.js";

/** @typedef {[timeMs: number, value: number | null]} Point A `null` value interrupts the line. */
/** @typedef {{name: string, points: Point[]}} Series Points are in order of time. */
/** @typedef {{tone: import("./ui.js").Tone, times: number[]}} Mark Vertical lines. */

const COLOURS = 5;
const SIZE = 1000;
const MINUTE_MS = 60_000;
const DAY_MS = 86_400_000;
/** The distances between labels of the time axis, below whole days. */
const TIME_STEPS = [0.25, 0.5, 1, 2, 5, 10, 15, 30, 60, 120, 180, 360, 720].map((minutes) => minutes * MINUTE_MS);
const MAX_TIME_LABELS = 4;
/** A smaller range cannot be divided into steps. */
const MIN_RANGE = 1e-305;

/** @param {number} value */
const finite = (value) => Math.min(Math.max(value, -Number.MAX_VALUE), Number.MAX_VALUE);

/**
 * Round values that enclose the range.
 * @param {number} low
 * @param {number} high
 */
function axisValues(low, high) {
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
 * Labels for round local times, each at its position.
 * @param {number} start
 * @param {number} end
 */
function timeLabels(start, end) {
  const roughStep = (end - start) / MAX_TIME_LABELS;
  const step = TIME_STEPS.find((ms) => ms >= roughStep) ?? Math.ceil(roughStep / DAY_MS) * DAY_MS;
  const offset = new Date(end).getTimezoneOffset() * MINUTE_MS;
  const labels = [];
  for (let time = Math.ceil((start - offset) / step) * step + offset; time <= end; time += step) {
    // Noon has the right date on both sides of a change to summer time.
    const label = h("span", null, (time - offset) % DAY_MS === 0
      ? new Date(time + DAY_MS / 2).toLocaleString(undefined, { month: "short", day: "numeric" })
      : new Date(time).toLocaleString(undefined, { timeStyle: step < MINUTE_MS ? "medium" : "short" }));
    const percent = (100 * (time - start)) / (end - start);
    // The shift keeps a label at the edge inside the chart.
    Object.assign(label.style, { left: `${percent}%`, translate: `-${percent}%` });
    labels.push(label);
  }
  return labels;
}

/**
 * @param {Point[]} points
 * @param {number} time
 */
function nearest(points, time) {
  return points.reduce((best, point) => (Math.abs(point[0] - time) < Math.abs(best[0] - time) ? point : best));
}

/**
 * Creates an empty chart. The pointer, or the arrow keys, show the values at a time.
 * @param {string} label Names the chart for screen readers.
 * @param {{format?: (value: number) => string, fromZero?: boolean, fixedTicks?: number[]}} [options] `fromZero`
 *   suits counts and rates.
 */
export function chart(label, { format = number, fromZero = false, fixedTicks } = {}) {
  const lines = svg("svg", { viewBox: `0 0 ${SIZE} ${SIZE}`, preserveAspectRatio: "none", "aria-hidden": "true" });
  const cursor = h("div", { class: "chart-cursor", hidden: true });
  const plot = h("div", { class: "chart-plot", tabindex: 0, role: "img", "aria-label": label }, lines, cursor);
  const [legend, yAxis, xAxis] = ["legend", "y", "x"].map((part) => h("div", { class: `chart-${part}` }));
  const element = h("div", { class: "chart" }, legend, yAxis, plot, xAxis);
  /** @type {Series[]} */
  let shown = [];
  let [start, end] = [0, 1];
  /** @type {number | null} The cursor's position, from 0 to 1. */
  let position = null;

  function drawLegend() {
    const time = start + (position ?? 1) * (end - start);
    const points = shown.map(({ points }) => (points.length > 0 ? nearest(points, time) : null));
    const cursorTime = position === null ? undefined : points.find((point) => point)?.[0];
    fill(legend,
      shown.map(({ name }, index) => {
        const value = points[index]?.[1] ?? null;
        return h("span", { class: `series-${index % COLOURS}` },
          h("i"), h("bdi", null, name), value !== null && h("strong", null, format(value)));
      }),
      cursorTime !== undefined && h("time", null, dateTime(cursorTime)));
    cursor.hidden = cursorTime === undefined;
    cursor.style.left = `${Math.max(((cursorTime ?? start) - start) / (end - start), 0) * 100}%`;
  }

  /** @param {number | null} target */
  function moveCursor(target) {
    position = target === null ? null : Math.min(Math.max(target, 0), 1);
    drawLegend();
  }

  plot.addEventListener("pointermove", ({ clientX }) => {
    const { left, width } = plot.getBoundingClientRect();
    moveCursor((clientX - left) / width);
  });
  plot.addEventListener("keydown", ({ key }) => {
    if (key === "ArrowLeft" || key === "ArrowRight") moveCursor((position ?? 1) + (key === "ArrowLeft" ? -0.02 : 0.02));
  });
  for (const type of ["pointerleave", "blur"]) plot.addEventListener(type, () => moveCursor(null));

  /**
   * @param {Series[]} series
   * @param {number} startMs
   * @param {number} endMs
   * @param {Mark[]} marks
   */
  function update(series, startMs, endMs, marks = []) {
    [shown, start, end] = [series, startMs, Math.max(endMs, startMs + 1)];
    const values = series.flatMap(({ points }) => points.flatMap(([, value]) => value ?? []));
    if (fromZero || values.length === 0) values.push(0);
    const ticks = fixedTicks ??
      axisValues(values.reduce((a, b) => Math.min(a, b)), values.reduce((a, b) => Math.max(a, b)));
    const [low, high] = [ticks[0], ticks[ticks.length - 1]];
    const x = (/** @type {number} */ time) => (Math.max((time - start) / (end - start), 0) * SIZE).toFixed(1);
    // The difference of the whole values can overflow.
    const y = (/** @type {number} */ value) => (((high / 2 - value / 2) / (high / 2 - low / 2)) * SIZE).toFixed(1);

    fill(lines,
      svg("path", { class: "chart-grid", d: ticks.map((tick) => `M0 ${y(tick)}H${SIZE}`).join("") }),
      marks.map(({ tone, times }) =>
        svg("path", { class: `chart-mark ${tone}`, d: times.map((time) => `M${x(time)} 0V${SIZE}`).join("") })),
      series.map(({ points }, index) => {
        /** @type {string[][]} */
        const runs = [[]];
        for (const [time, value] of points) {
          if (value === null) runs.push([]);
          else runs[runs.length - 1].push(`${x(time)} ${y(value)}`);
        }
        const drawn = runs.filter((run) => run.length > 0);
        const area = (/** @type {string[]} */ run) => `M${run.join("L")}V${SIZE}H${run[0].split(" ")[0]}z`;
        const dots = drawn.flatMap((run) => (run.length === 1 || points.length <= 30 ? run : []));
        return svg("g", { class: `series-${index % COLOURS}` },
          (fromZero || series.length === 1) && svg("path", { class: "chart-area", d: drawn.map(area).join("") }),
          svg("path", { class: "chart-line", d: drawn.map((run) => `M${run.join("L")}`).join("") }),
          svg("path", { class: "chart-line chart-dots", d: dots.map((dot) => `M${dot}h0`).join("") }));
      }));

    // Close values, such as 1013.2 and 1013.4, would be rounded to the same label.
    const labels = fixedTicks || new Set(ticks.map((tick) => format(tick))).size === ticks.length ? format : String;
    fill(yAxis, ticks.map((tick) => h("span", null, labels(tick))).reverse());
    fill(xAxis, timeLabels(start, end));
    drawLegend();
  }

  return { element, update };
}
