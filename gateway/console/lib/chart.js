// A chart over time with one value axis. The shapes are an SVG that stretches; the labels are HTML, so they keep their
// size.

import { clamp, listenForGestures } from "./chart/gestures.js";
import { SIZE, axisValues, barPath, linePaths, pointAt } from "./chart/shapes.js";
import { periodText, timeTicks } from "./chart/time.js";
import { fill, h, svg } from "./dom.js";
import { number, shorten } from "./format.js";

/** @import { Scales, Series } from "./chart/shapes.js" */
/** @typedef {{time: number, tone: import("./ui.js").Tone, text: string}} Mark A vertical line. */
/**
 * @typedef {object} ChartData
 * @property {Series[]} series
 * @property {number} start
 * @property {number} end
 * @property {Mark[]} [marks]
 * @property {string} [timeZone] By default, the browser's.
 * @property {(value: number) => string} [format]
 * @property {boolean} [fromZero] Suits counts and rates.
 * @property {number[]} [fixedTicks]
 */

const COLOURS = 10;
const LABEL_PIXELS = 72;
/** More marks of one kind would hide the data, so they shrink to ticks at the top. */
const MAX_TALL_MARKS = 16;
const MAX_TIP_MARKS = 3;
const MAX_MARK_CHARS = 80;
const MAX_TICK_CHARS = 16;
/** The part of the range within which the cursor finds a mark, or the end of a line. */
const REACH = 0.008;

/** @type {(series: Series, index: number) => string} */
const colourClass = ({ colour }, index) => `series-${(colour ?? index) % COLOURS}`;

/** @type {(name: string, d: string) => SVGElement | false} */
const shape = (name, d) => d !== "" && svg("path", { class: name, d });

/** @param {ChartData} data */
function valueTicks({ series, fromZero, fixedTicks }) {
  if (fixedTicks) return fixedTicks;
  const values = series.flatMap(({ points }) =>
    points.flatMap(([, value, period]) => (value === null ? [] : [period?.min ?? value, period?.max ?? value])));
  if (fromZero || values.length === 0) values.push(0);
  return axisValues(values.reduce((a, b) => Math.min(a, b)), values.reduce((a, b) => Math.max(a, b)));
}

/**
 * @param {ChartData} data
 * @param {Scales} scales
 */
function seriesShapes({ series, fromZero }, scales) {
  return series.map((one, index) => {
    const group = { class: colourClass(one, index) };
    if (one.style === "bars") {
      return svg("g", group, shape("chart-bars", barPath(one.points, index, series.length, scales)));
    }
    const { line, area, band, dots } = linePaths(one, scales);
    return svg("g", group, shape("chart-band", band), (fromZero || one.style === "steps") && shape("chart-area", area),
      shape("chart-line", line), shape("chart-line chart-dots", dots));
  });
}

/**
 * @param {ChartData} data
 * @param {Scales} scales
 */
function markShapes({ marks = [] }, { x }) {
  return ["neutral", "warning", "bad"].map((tone) => {
    const ofTone = marks.filter((mark) => mark.tone === tone);
    const length = ofTone.length > MAX_TALL_MARKS ? SIZE / 25 : SIZE;
    return shape(`chart-mark ${tone}`, ofTone.map(({ time }) => `M${x(time)} 0V${length}`).join(""));
  });
}

/**
 * The values of some charts at a time, and the marks near it.
 * @param {ChartData} own
 * @param {ChartData[]} all
 * @param {number} time
 */
function tipContent({ series, start, end, marks = [], timeZone }, all, time) {
  const reach = REACH * (end - start);
  const pointed = series.map((one) => one.style !== "steps" && pointAt(one, time, reach)).find(Boolean);
  const [at, , period] = pointed || [time, null, undefined];
  const rows = all.flatMap(({ series, format = number }) => series.map((one, index) => {
    const [, value, { min = 0, max = 0 } = {}] = pointAt(one, time, reach) ?? [time, null, undefined];
    return h("div", { class: colourClass(one, index) }, h("i"), h("bdi", null, one.name),
      h("strong", null, value === null ? "No data" : format(value)),
      min < max && h("small", null, `${format(min)} to ${format(max)}`));
  }));
  const near = marks.filter((mark) => Math.abs(mark.time - time) <= reach);
  near.sort((a, b) => Number(b.tone === "bad") - Number(a.tone === "bad"));
  return [
    h("time", null, periodText(period?.start ?? at, period?.end ?? at, timeZone)),
    rows,
    near.slice(0, MAX_TIP_MARKS).map(({ tone, text }) => h("p", { class: tone }, shorten(text, MAX_MARK_CHARS))),
    near.length > MAX_TIP_MARKS && h("small", null, `${number(near.length - MAX_TIP_MARKS)} more marks`),
  ];
}

/**
 * The times of all points within reach of a position, because a spike can be narrower than a step of the cursor.
 * Without any, those of the nearest points.
 * @param {ChartData} data
 * @param {number} position
 */
function pickedSpan({ series, start, end }, position) {
  const time = start + position * (end - 1 - start);
  const reach = REACH * (end - start);
  const near = series.flatMap(({ points }) => points)
    .filter(([at, value]) => value !== null && Math.abs(at - time) <= reach);
  const nearest = series.map((one) => pointAt(one, time, reach)).filter((point) => point !== undefined);
  const periods = (near.length > 0 ? near : nearest).map(([at, , period]) => period ?? { start: at, end: at });
  if (periods.length === 0) return { start: time - reach, end: time + reach };
  return {
    start: Math.min(...periods.map((period) => period.start)),
    end: Math.max(...periods.map((period) => Math.max(period.end, period.start + 1))),
  };
}

/**
 * @typedef {object} Chart
 * @property {HTMLElement} element
 * @property {HTMLElement} cursor
 * @property {ChartData} data
 * @property {(data: ChartData) => void} update
 */

/**
 * Creates an empty chart. The pointer, or the arrow keys, show the values at a time.
 * @param {string} label Names the chart for screen readers.
 * @param {object} [options]
 * @param {() => Chart[]} [options.linked] The charts that share the cursor, including this one.
 * @param {(from: number, to: number) => void} [options.onZoom]
 * @param {(span: {start: number, end: number}) => void} [options.onPick] Gets the times that the user has pointed at.
 * @returns {Chart}
 */
export function chart(label, { linked, onZoom, onPick } = {}) {
  const shapes = svg("svg", { viewBox: `0 0 ${SIZE} ${SIZE}`, preserveAspectRatio: "none", "aria-hidden": "true" });
  const cursor = h("div", { class: "chart-cursor", hidden: true });
  const plot = h("div", { class: "chart-plot", tabindex: 0, role: "img", "aria-label": label }, shapes, cursor);
  const tip = h("div", { class: "chart-tip", "aria-live": "polite" });
  const [legend, yAxis, xAxis] = ["legend", "y", "x"].map((part) => h("div", { class: `chart-${part}` }));
  const element = h("div", { class: "chart" }, legend, yAxis, plot, xAxis, tip);
  /** @type {Chart} */
  const self = { element, cursor, update, data: { series: [], start: 0, end: 1 } };
  /** @type {number | null} */
  let position = null;

  /** @param {number | null} target */
  function moveCursor(target) {
    position = target;
    const charts = linked?.() ?? [self];
    for (const { cursor } of charts) {
      cursor.hidden = position === null;
      cursor.style.left = `${100 * (position ?? 0)}%`;
    }
    if (position === null) return fill(tip);
    const { start, end } = self.data;
    fill(tip, tipContent(self.data, charts.map(({ data }) => data), start + position * (end - 1 - start)));
    // The tip is on the side with more space, and inside the chart even on a phone.
    const x = plot.offsetLeft + position * plot.clientWidth;
    const left = position > 0.5 ? x - tip.offsetWidth - 12 : x + 12;
    tip.style.left = `${Math.max(Math.min(left, element.clientWidth - tip.offsetWidth), 0)}px`;
    tip.style.top = `${plot.offsetTop}px`;
  }

  function drawTimeAxis() {
    const { start, end, timeZone } = self.data;
    fill(xAxis, timeTicks(start, end, Math.max(plot.clientWidth / LABEL_PIXELS, 4), timeZone).map(({ time, label }) => {
      const share = (time - start) / (end - start);
      const text = h("span", null, label);
      // A label at the right edge stays inside the chart.
      const space = (1 - share) * plot.clientWidth;
      Object.assign(text.style, { left: `${100 * share}%`, translate: `min(-50%, ${space + 8}px - 100%)` });
      return text;
    }));
  }

  /** @param {ChartData} data */
  function update(data) {
    self.data = { ...data, end: Math.max(data.end, data.start + 1) };
    const { series, start, end, fixedTicks, format = number } = self.data;
    const ticks = valueTicks(data);
    const [low, high] = [ticks[0], ticks[ticks.length - 1]];
    /** @type {Scales} */
    const scales = {
      x: (time) => (clamp((time - start) / (end - start)) * SIZE).toFixed(1),
      // The difference of the whole values can overflow.
      y: (value) => (((high / 2 - value / 2) / (high / 2 - low / 2)) * SIZE).toFixed(1),
    };
    element.classList.toggle("chart-low", fixedTicks?.length === 2);
    fill(shapes, shape("chart-grid", ticks.map((tick) => `M0 ${scales.y(tick)}H${SIZE}`).join("")),
      markShapes(data, scales), seriesShapes(data, scales));
    // Close values, such as 1013.2 and 1013.4, would be rounded to the same label.
    const labels = fixedTicks || new Set(ticks.map((tick) => format(tick))).size === ticks.length ? format : String;
    fill(yAxis, ticks.map((tick) => h("span", null, shorten(labels(tick), MAX_TICK_CHARS))).reverse());
    fill(legend, series.map((one, index) => {
      const last = one.points.at(-1)?.[1] ?? null;
      return h("span", { class: colourClass(one, index) },
        h("i"), h("bdi", null, one.name), h("strong", null, one.summary ?? (last !== null && format(last))));
    }));
    drawTimeAxis();
    if (position !== null) moveCursor(position);
  }

  listenForGestures(plot, moveCursor, onZoom, (at) => onPick?.(pickedSpan(self.data, at)));
  new ResizeObserver(drawTimeAxis).observe(plot);
  return self;
}
