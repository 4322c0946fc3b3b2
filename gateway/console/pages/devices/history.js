// Charts of some values over a range of time.

import { get, path } from "../../lib/api.js";
import { chart } from "../../lib/chart.js";
import { fill, h } from "../../lib/dom.js";
import { select } from "../../lib/form.js";
import { replaceQuery } from "../../lib/page.js";
import { card, emptyState, errorNotice } from "../../lib/ui.js";
import { valueFormat, valueName } from "../../lib/values.js";

/** @import { Point } from "../../lib/chart.js" */
/** @import { Value } from "../../lib/values.js" */

const HOUR_MS = 3_600_000;
const MIN_SPAN_MS = 60_000;
/** Each interval gives a few hundred points. */
const RANGES = [
  { key: "15m", label: "Last 15 minutes", ms: HOUR_MS / 4, interval: "5s" },
  { key: "1h", label: "Last hour", ms: HOUR_MS, interval: "15s" },
  { key: "6h", label: "Last 6 hours", ms: 6 * HOUR_MS, interval: "1m" },
  { key: "24h", label: "Last 24 hours", ms: 24 * HOUR_MS, interval: "5m" },
  { key: "7d", label: "Last 7 days", ms: 168 * HOUR_MS, interval: "30m" },
  { key: "30d", label: "Last 30 days", ms: 720 * HOUR_MS, interval: "2h" },
];
/** A chart has this many colours. */
const LINES_PER_CHART = 5;
/** The gateway reads every measurement in the range, so an open page waits this many times as long as that took. */
const IDLE_FACTOR = 20;

const formatAverage = valueFormat(3, 2);

/**
 * @param {string} source The ID of the device.
 * @param {string[]} names
 * @param {number} end
 * @param {{ms: number, interval: string}} range
 * @param {AbortSignal} signal
 */
export function loadAverages(source, names, end, { ms, interval }, signal) {
  // The API wants both parts of a name. A name with a dot may still be one part that stands for two equal ones.
  const keys = names.flatMap((name) => [`${name}.${name}`, name]).filter((key) => key.includes("."));
  const seriesQuery = keys.map((key) => path`series=${key}`).join("&");
  const [dateFrom, dateTo] = [end - ms, end].map((time) => new Date(time).toISOString());
  const parameters = { source, dateFrom, dateTo, aggregationInterval: interval, aggregationFunction: "avg" };
  return get(`/measurement/measurements/series?${seriesQuery}`, parameters, signal);
}

/**
 * Interrupts the line where the device was silent for much longer than usual.
 * @param {Point[]} points
 * @returns {Point[]}
 */
function withGaps(points) {
  const steps = points.slice(1).map(([time], index) => time - points[index][0]);
  const limit = 5 * [...steps].sort((a, b) => a - b)[steps.length >> 1];
  return points.flatMap((point, index) =>
    steps[index] > limit ? [point, [point[0] + steps[index] / 2, null]] : [point]);
}

/**
 * Groups the lines of a response by unit. Series without a unit have nothing in common, so each gets its own chart.
 * @param {any} response
 * @param {Value[]} wanted
 */
function toGroups(response, wanted) {
  const rows = Object.entries(response.values).map(([time, cells]) => ({ time: Date.parse(time), cells }));
  /** @type {{unit: string, isDiagnostic: boolean, lines: {name: string, points: Point[]}[]}[]} */
  const groups = [];
  const columns = /** @type {any[]} */ (response.series).map(({ type, name, unit }, column) =>
    ({ unit, column, position: wanted.findIndex((value) => value.name === valueName(type, name)) }));
  const known = columns.filter(({ position }) => position >= 0).sort((a, b) => a.position - b.position);
  for (const { unit, column, position } of known) {
    /** @type {Point[]} */
    const points = rows.flatMap(({ time, cells }) => (cells[column] ? [[time, cells[column].avg]] : []));
    const { label, isDiagnostic } = wanted[position];
    const line = { name: label, points: withGaps(points) };
    const group = unit && groups.find((other) =>
      other.unit === unit && other.isDiagnostic === isDiagnostic && other.lines.length < LINES_PER_CHART);
    if (group) group.lines.push(line);
    else groups.push({ unit, isDiagnostic, lines: [line] });
  }
  return groups;
}

/**
 * @param {import("../../lib/page.js").Page} page
 * @param {string} source The ID of the device.
 */
export function historyCard({ query, signal }, source) {
  const onchange = () => {
    replaceQuery({ range: choice.value });
    isRangeChosen = true;
    void update(shown);
  };
  const choice = select("range", RANGES.map(({ key, label }) => [key, label]), query.get("range"),
    { "aria-label": "Time range", onchange });
  const caption = h("small", { class: "muted" });
  const content = h("div", { class: "devices-charts" });
  /** @type {Map<string, ReturnType<typeof chart>>} Charts are reused, so that a refresh keeps the cursor. */
  let charts = new Map();
  /** @type {Value[]} */
  let shown = [];
  let isRangeChosen = query.has("range");
  let [selection, nextRefresh, lastRequest] = ["", 0, 0];

  /**
   * @param {ReturnType<typeof toGroups>} groups
   * @param {number} start
   * @param {number} end
   */
  function draw(groups, start, end) {
    // The few values of a new device would be a sliver at the right edge.
    const first = Math.min(...groups.flatMap(({ lines }) => lines.map(({ points }) => points[0]?.[0] ?? end)));
    if (end - first < (end - start) / 4) start = Math.min(first, end - MIN_SPAN_MS);
    charts = new Map(groups.map(({ unit, lines }) => {
      const label = `Chart of ${lines.map(({ name }) => name).join(", ")}${unit && ` in ${unit}`}`;
      const format = (/** @type {number} */ value) => `${formatAverage(value)} ${unit.slice(0, 8)}`.trim();
      const drawing = charts.get(label) ?? chart(label, { format });
      drawing.update(lines, start, end);
      return [label, drawing];
    }));
    const elements = [...charts.values()].map(({ element }) => element);
    if (elements.length === 0) fill(content, emptyState("overview", "No values in this range", "Choose a longer one."));
    else if (elements.length !== content.children.length || !elements.every((element) => content.contains(element))) {
      fill(content, elements);
    }
  }

  /**
   * Loads the charts if the series or the range have changed, or if a refresh is due.
   * @param {Value[]} wanted
   */
  async function update(wanted) {
    shown = wanted;
    if (wanted.length === 0) return;
    const now = Date.now();
    const newest = Math.max(...wanted.map(({ time }) => Date.parse(time)));
    if (!isRangeChosen) choice.value = (RANGES.slice(1).find(({ ms }) => now - ms < newest) ?? RANGES[1]).key;
    isRangeChosen = true;
    const range = RANGES[choice.selectedIndex];
    const names = wanted.map(({ name }) => name);
    if (selection === range.key + names && now < nextRefresh) return;
    [selection, nextRefresh] = [range.key + names, Infinity];
    const request = ++lastRequest;
    caption.textContent = `Averages over ${range.interval.replace(/\D/, " $&").replace("m", "min")}`;
    // The clock or the time zone of a device can be ahead of the browser's.
    const end = 1 + (newest < now + 24 * HOUR_MS ? Math.max(now, newest) : now);
    const result = await loadAverages(source, names, end, range, signal).catch((error) => error);
    if (request !== lastRequest || signal.aborted) return;
    const isUnreachable = result.status === 0;
    nextRefresh = isUnreachable ? 0 : now + Math.max(range.ms / 1000, IDLE_FACTOR * (Date.now() - now));
    if (!(result instanceof Error)) draw(toGroups(result, wanted), end - range.ms, end);
    else if (!isUnreachable) fill(content, errorNotice(result));
  }

  return { element: card({ title: "History", actions: [caption, choice] }, content), update };
}
