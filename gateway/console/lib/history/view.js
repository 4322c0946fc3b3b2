// Shows the history of some values, with one chart for each unit, and keeps it current.

import { chart } from "../chart.js";
import { MINUTE_MS } from "../chart/time.js";
import { fill, h } from "../dom.js";
import { count, number } from "../format.js";
import { every } from "../live.js";
import { patch } from "../patch.js";
import { emptyState, errorNotice, notice } from "../ui.js";
import { valueFormat, valueText } from "../values.js";
import { ChartHistory } from "./load.js";
import { loadMarks } from "./marks.js";
import { shareOn } from "./series.js";
import { MAX_VALUES, zoomed } from "./spec.js";

/** @import { Chart, ChartData, Mark } from "../chart.js" */
/** @import { Source, Track } from "./load.js" */
/** @import { ChartSpec } from "./spec.js" */
/** @typedef {(history: ChartHistory) => Promise<Source[]> | Source[]} FindSources */
/** @typedef {{history: ChartHistory, marks: Mark[], notes: string[]}} Shown */

const CHECK_MS = 2000;
const RETRY_MS = 10_000;
/** An open page waits this many times as long as loading took, so that it does not keep a small box busy. */
const IDLE_FACTOR = 20;
const MAX_TEXT_TICKS = 8;
const MAX_UNIT_CHARS = 8;
/** @type {Record<string, string>} */
const UNIT_NAMES = { s: "second", m: "minute", h: "hour", d: "day", w: "week", mo: "month", y: "year" };
const formatNumber = valueFormat(3, 2);

/**
 * Values share a chart if they have the same unit or, lacking one, the same name.
 * @param {Track[]} tracks
 */
function toGroups(tracks) {
  const keyOf = (/** @type {Track} */ { style, reading }) =>
    JSON.stringify([style, reading.unit || [reading.name], reading.isDiagnostic]);
  /** @type {Track[][]} */
  const groups = [];
  for (const track of tracks) {
    const group = groups.find((other) => keyOf(other[0]) === keyOf(track) && other.length < MAX_VALUES);
    if (group && track.style !== "steps") group.push(track);
    else groups.push([track]);
  }
  return groups;
}

/** @param {number} share */
const percent = (share) => `${number(Math.round(1000 * share) / 10)} %`;

/** @param {Track} track */
const isOnOff = ({ style, points, reading }) =>
  style === "steps" && typeof reading.value === "boolean" && points.every(([, v]) => Number(v) >= 0 && Number(v) <= 1);

/**
 * @param {Track} track
 * @returns {Partial<ChartData> & {format: (value: number) => string}}
 */
function axisOf(track) {
  const { texts = [], style, reading: { unit = "" } } = track;
  if (texts.length > 0) {
    const labelsAll = texts.length > 1 && texts.length <= MAX_TEXT_TICKS;
    const fixedTicks = labelsAll ? [...texts.keys()] : [-1, texts.length - 1];
    return { fixedTicks, format: (index) => (index in texts ? valueText(texts[index]) : "") };
  }
  if (isOnOff(track)) return { fixedTicks: [0, 1], format: (share) => ["Off", "On"][share] ?? `${percent(share)} on` };
  const format = (/** @type {number} */ value) => `${formatNumber(value)} ${unit.slice(0, MAX_UNIT_CHARS)}`.trim();
  return { format, fromZero: style === "bars" };
}

/**
 * @param {Track} track
 * @param {(value: number) => string} format
 */
function summaryOf(track, format) {
  const points = track.points.filter(([, value]) => value !== null);
  if (points.length === 0) return "No data in this range";
  if (track.texts?.length) return "";
  if (isOnOff(track)) return `${percent(shareOn(track.points))} on`;
  if (track.style === "bars") return `${format(points.reduce((sum, [, value]) => sum + Number(value), 0))} in total`;
  const min = Math.min(...points.map(([, value, period]) => period?.min ?? Number(value)));
  const max = Math.max(...points.map(([, value, period]) => period?.max ?? Number(value)));
  return min < max ? `${formatNumber(min)} to ${format(max)}` : format(max);
}

/** @param {ChartHistory} history */
export function captionOf({ step, timeZone }) {
  const length = step && count(parseInt(step), UNIT_NAMES[step.replace(/\d+/, "")]).replace(/^1 /, "");
  return [length && `Average per ${length}, in a band from minimum to maximum. `, timeZone && `Times in ${timeZone}. `];
}

/**
 * @param {AbortSignal} pageSignal
 * @param {object} options
 * @param {(range: ChartSpec, tracks: Track[]) => unknown} options.onZoom Gets the tracks of the chart that was zoomed.
 * @param {(span: import("./spec.js").Span, tracks: Track[]) => unknown} [options.onPick]
 * @param {(shown: Shown) => void} options.onShown
 * @param {boolean} [options.isOverview] Puts independent charts side by side, and leaves out what is empty.
 */
export function historyView(pageSignal, { onZoom, onPick, onShown, isOverview = false }) {
  const problems = h("div", { class: "stack chart-problems" });
  const content = h("div", { class: isOverview ? "chart-overview" : "chart-stack" });
  /** @type {Map<string, Chart>} Charts are reused, so that they keep the cursor and the focus. */
  let charts = new Map();
  let loading = new AbortController();
  let nextRefresh = Infinity;
  let refresh = async () => {};

  /** @param {string} label */
  function createChart(label) {
    const created = chart(label, {
      linked: isOverview ? undefined : () => [...charts.values()],
      onPick: (span) => onPick?.(span, /** @type {Track[]} */ (created.data.series)),
      onZoom(from, to) {
        onZoom(zoomed(created.data, from, to, Date.now()), /** @type {Track[]} */ (created.data.series));
      },
    });
    return created;
  }

  /** @param {Shown} shown */
  function draw({ history, marks }) {
    const { span: { start, end }, timeZone, period } = history;
    const tracks = history.tracks.filter(({ points }) => !isOverview || points.length > 0);
    // The few values of a new device would be a sliver at the right edge.
    const first = Math.min(...tracks.map(({ points }) => points[0]?.[0] ?? end), end - MINUTE_MS);
    const common = { start: isOverview && end - first < (end - start) / 4 ? first : start, end, marks, timeZone };
    charts = new Map(toGroups(tracks).map((group, index) => {
      const { unit } = group[0].reading;
      const label = `Chart of ${group.map(({ name }) => name).join(", ")}${unit ? ` in ${unit}` : ""}`;
      const drawing = charts.get(index + label) ?? createChart(label);
      const axis = axisOf(group[0]);
      const series = group.map((track) => ({
        ...track,
        name: track.style === "bars" ? `${track.name} per ${period}` : track.name,
        summary: summaryOf(track, axis.format),
      }));
      drawing.update({ ...common, ...axis, series });
      return [index + label, drawing];
    }));
    patch(problems, [...history.problems].map((text) => notice("warning", text)));
    const elements = [...charts.values()].map(({ element }) => element);
    if (elements.length === 0) {
      fill(content, isOverview && emptyState("chart", "No values in this range", "Choose a longer one."));
    } else if (elements.length !== content.children.length || !elements.every((one) => content.contains(one))) {
      fill(content, elements);
    }
  }

  /**
   * @param {ChartSpec} spec
   * @param {FindSources} findSources
   */
  async function load(spec, findSources) {
    loading.abort();
    loading = new AbortController();
    nextRefresh = Infinity;
    const began = Date.now();
    const history = new ChartHistory(AbortSignal.any([pageSignal, loading.signal]));
    try {
      await history.load(await findSources(history), spec);
      const hasMarks = spec.marks !== false && history.tracks.length > 0;
      const shown = { history, marks: [], notes: [], ...(hasMarks && await loadMarks(history)) };
      history.signal.throwIfAborted();
      draw(shown);
      onShown(shown);
      const { start, end } = history.span;
      // That is about a pixel.
      const wait = Math.min((end - start) / 1000, 15 * MINUTE_MS);
      if (end >= began) nextRefresh = began + Math.max(wait, IDLE_FACTOR * (Date.now() - began));
    } catch (error) {
      if (history.signal.aborted) return;
      // The old charts would pass for those of the new range.
      if (content.ariaBusy) fill(content);
      patch(problems, errorNotice(error));
      nextRefresh = Date.now() + RETRY_MS;
    }
    content.ariaBusy = null;
  }

  every(CHECK_MS, pageSignal, () => Date.now() >= nextRefresh && refresh());
  return {
    elements: [problems, content],
    /** @type {typeof load} */
    show(spec, findSources) {
      content.ariaBusy = "true";
      refresh = () => load(spec, findSources);
      return refresh();
    },
  };
}
