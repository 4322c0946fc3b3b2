// The charts of the last hour.

import { chart } from "../../lib/chart.js";
import { h } from "../../lib/dom.js";
import { shortNumber } from "../../lib/format.js";
import { card } from "../../lib/ui.js";

/** @import { Point } from "../../lib/chart/shapes.js" */
/** @import { Overview } from "./types.js" */
/** @typedef {{start: string, intervalSeconds: number, series: Record<string, number[]>}} History */

/** Shorter spans would repeat the minute in the labels of the time axis. */
const MIN_SPAN_MS = 180_000;
/** More points than this would show slow devices as a comb. */
const MAX_POINTS = 120;

/**
 * The completed intervals of a series, as rates. The backlog stays a level.
 * @param {History} history
 * @param {string} name
 */
function pointsOf({ start, intervalSeconds, series }, name) {
  const [values, startMs, intervalMs] = [series[name].slice(0, -1), Date.parse(start), intervalSeconds * 1000];
  const size = Math.max(Math.ceil(values.length / MAX_POINTS), 1);
  /** @type {Point[]} */
  const points = [];
  // Groups are aligned with the clock, so that the line keeps its shape as it moves.
  const skipped = (size - (Math.round(startMs / intervalMs) % size)) % size;
  for (let end = skipped + size; end <= values.length; end += size) {
    const group = values.slice(end - size, end);
    const mean = group.reduce((sum, value) => sum + value) / size;
    points.push([startMs + end * intervalMs, name === "backlog" ? Math.max(...group) : mean / intervalSeconds]);
  }
  return points;
}

/** @param {History} history */
export function createCharts(history) {
  const [rates, levels] = [chart("Messages per second"), chart("Messages that wait")];
  return {
    element: h("div", { class: "overview-charts" },
      card({ title: "Messages per second" }, rates.element), card({ title: "Backlog" }, levels.element)),
    setHistory: (/** @type {History} */ newer) => (history = newer),
    /** @param {Overview} overview Provides the newest point of each line. */
    update({ time, traffic = {}, backlog = 0 }) {
      const now = Date.parse(time);
      const start = Math.min(pointsOf(history, "backlog")[0]?.[0] ?? now, now - MIN_SPAN_MS);
      const line = (/** @type {string} */ name, /** @type {string} */ key, value = traffic[key]?.rate ?? 0) =>
        ({ name, points: [...pointsOf(history, key).filter(([at]) => at < now), /** @type {Point} */ ([now, value])] });
      const hasAny = (/** @type {string} */ key) => traffic[key]?.rate > 0 || history.series[key].some(Boolean);
      const common = { start, end: now, format: shortNumber, fromZero: true };
      rates.update({ ...common, series: [
        line("MQTT", "published"),
        history.series.stored ? line("Stored", "stored") : line("Decoded", "decoded"),
        line("Delivered", "acknowledged"),
        ...(hasAny("refused") ? [line("Refused", "refused")] : []),
        ...(hasAny("dropped") ? [line("Dropped", "dropped")] : []),
      ] });
      levels.update({ ...common, series: [line("Messages waiting", "backlog", backlog)] });
    },
  };
}
