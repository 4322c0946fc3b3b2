// Loads what a chart shows from the history API.

import { request } from "../api.js";
import { DAY_MS, HOUR_MS, periodText } from "../chart/time.js";
import { LINE_AGGREGATES, linePoints, rowsOf, stepPoints, toPoint, withGaps } from "./series.js";
import { PERIOD_STEPS, barPeriod, isoTime, spanOf, stepFor } from "./spec.js";

/** @import { ChartSpec, Span } from "./spec.js" */
/**
 * @typedef {object} Source A value in a chart.
 * @property {any} device
 * @property {import("../values.js").Value} reading Its description and current state.
 * @property {string} name
 * @property {"line" | "steps" | "bars"} style
 * @property {number} [colour]
 */
/** @typedef {Source & {points: import("../chart/shapes.js").Point[], texts?: string[]}} Track */

const HISTORY = "/tidegate/v1/history";
/** More readings or changes than this are summarized. */
const MAX_READINGS = 1500;
const MAX_READINGS_SPAN_MS = HOUR_MS;
/** Years of measurements that are not sealed yet take long to read on a small box. */
export const QUERY_TIMEOUT_MS = 300_000;

/** @type {Promise<unknown>} */
let lastQuery = Promise.resolve();

/** @param {Pick<Source, "device" | "reading">} source */
function valueParameters({ device, reading: { name, fragment = "", series = name } }) {
  return [["device", device.id], ["fragment", fragment], ["value", series]];
}

/** @param {Source} source */
export const recordPath = (source) => `${HISTORY}/record?${new URLSearchParams(valueParameters(source))}`;

/**
 * @param {Pick<Source, "device" | "reading">[]} sources
 * @param {string[]} [aggregates] One for each source.
 */
export function historyPath(sources, aggregates = []) {
  const parameters = sources.flatMap(valueParameters);
  return `${HISTORY}?${new URLSearchParams([...parameters, ...aggregates.map((names) => ["aggregate", names])])}`;
}

/**
 * Queries run one by one, because the gateway limits those of a user, and a page can have many charts.
 * @param {Pick<Source, "device" | "reading">[]} sources
 * @param {Record<string, string | number>} parameters
 * @param {AbortSignal} signal
 * @returns {Promise<any>}
 */
export function queryHistory(sources, parameters, signal) {
  const options = { query: { ...parameters, skipDamaged: true }, signal, timeoutMs: QUERY_TIMEOUT_MS };
  const run = () => request("GET", historyPath(sources), options);
  lastQuery = lastQuery.then(run, run);
  return lastQuery;
}

/** @param {Span} span */
export const timeParameters = ({ start, end }) => ({ from: isoTime(start), to: isoTime(end) });

/**
 * A range that ends before a change of unit has the old unit.
 * @param {any} response
 * @param {number} index
 * @param {Source} source
 * @returns {Source}
 */
function inUnitOf({ values }, index, source) {
  return { ...source, reading: { ...source.reading, unit: values[index].unit ?? source.reading.unit } };
}

/** The data of one chart. */
export class ChartHistory {
  /** @type {Track[]} */
  tracks = [];
  /** @type {Set<string>} What is missing, and why. */
  problems = new Set();
  span = { start: 0, end: 1 };
  /** @type {string | undefined} */
  timeZone;
  /** @type {string | undefined} Of the lines, unless they show each reading. */
  step;
  /** Of the bars. */
  period = "";

  /** @param {AbortSignal} signal */
  constructor(signal) {
    this.signal = signal;
  }

  /**
   * @param {Source[]} sources
   * @param {ChartSpec} spec
   */
  async load(sources, spec) {
    // The clock or the time zone of a device can be ahead of the browser's.
    const reported = sources.map(({ reading }) => Date.parse(reading.time) + 1);
    const now = Math.max(Date.now(), ...reported.filter((time) => time < Date.now() + DAY_MS));
    let firstStored = now;
    await this.forValid(spec.range === "all" ? sources : [], async (some) => {
      const { rows } = await this.query(some, { limit: 1 });
      if (rows.length > 0) firstStored = Math.min(firstStored, Date.parse(rows[0].time));
    });
    this.span = spanOf(spec, now, firstStored);
    this.period = barPeriod(this.span, spec.per);
    const isShort = this.span.end - this.span.start <= MAX_READINGS_SPAN_MS;
    const withStyle = (/** @type {string} */ wanted) => sources.filter(({ style }) => style === wanted);

    await this.forValid(withStyle("bars"), (some) => this.loadBars(some));
    const bars = this.tracks.splice(0);
    await this.forValid(withStyle("line"), (some) => this.loadLines(some, isShort));
    for (const source of withStyle("steps")) await this.forValid([source], () => this.loadSteps(source, now));
    this.tracks.push(...bars);
  }

  /**
   * Loads values together, or else one by one, so that a value that the gateway refuses does not hide the others.
   * @param {Source[]} sources
   * @param {(sources: Source[]) => Promise<void>} load
   */
  async forValid(sources, load) {
    if (sources.length === 0) return;
    await load(sources).catch(async (error) => {
      if (![404, 409, 422].includes(error.status)) throw error;
      if (sources.length === 1) this.problems.add(`${sources[0].name}: ${error.message}`);
      else for (const source of sources) await this.forValid([source], load);
    });
  }

  /**
   * @param {Source[]} sources
   * @param {Record<string, string | number>} parameters
   */
  async query(sources, parameters) {
    const response = await queryHistory(sources, parameters, this.signal);
    this.timeZone = response.timeZone;
    if (response.damagedChunks > 0) {
      this.problems.add("Some readings are missing, because stored history is damaged. Run tidegate check.");
    }
    for (const { value, time, text } of response.notices ?? []) {
      const index = response.values.findIndex((/** @type {{name: string}} */ { name }) => name === value);
      const step = response.rows.find((/** @type {{time: string}} */ row) => row.time === time);
      const when = step ? ` (${periodText(Date.parse(time), Date.parse(step.end), this.timeZone)})` : "";
      this.problems.add(`${sources[index].name}${when}: ${text}.`);
    }
    return response;
  }

  /**
   * Returns the steps, which also show the gaps, and the readings if there are few.
   * @param {Source[]} sources
   * @param {string} aggregate
   * @param {boolean} mayBeFew
   */
  async stepsAndReadings(sources, aggregate, mayBeFew) {
    const times = timeParameters(this.span);
    const readings = mayBeFew && await this.query(sources, { ...times, limit: MAX_READINGS });
    const steps = await this.query(sources, { ...times, step: stepFor(this.span), aggregate });
    return { steps, readings: readings && !readings.truncated ? readings : undefined };
  }

  /**
   * @param {Source[]} sources
   * @param {boolean} isShort
   */
  async loadLines(sources, isShort) {
    const { steps, readings } = await this.stepsAndReadings(sources, LINE_AGGREGATES, isShort);
    if (!readings) this.step = stepFor(this.span);
    for (const [index, source] of sources.entries()) {
      const points = linePoints(rowsOf(steps, index), readings && rowsOf(readings, index));
      this.tracks.push({ ...inUnitOf(steps, index, source), points });
    }
  }

  /** @param {Source[]} sources */
  async loadBars(sources) {
    const { start, end } = this.span;
    const step = PERIOD_STEPS[this.period];
    const response = await this.query(sources, { ...timeParameters(this.span), step, aggregate: "increase" });
    for (const [index, source] of sources.entries()) {
      // A bar at an edge covers only the part of its period that is in the range, so the bars add up to the range.
      const rows = rowsOf(response, index)
        .map((row) => ({ ...row, start: Math.max(row.start, start), end: Math.min(row.end, end) }));
      this.tracks.push({ ...inUnitOf(response, index, source), points: rows.map(toPoint) });
    }
  }

  /**
   * @param {Source} source
   * @param {number} now
   */
  async loadSteps(source, now) {
    const responses = await this.stepsAndReadings([source], "average,last", true);
    const isNumber = responses.steps.values[0].kind === "number";
    // A sensor that now reports a text such as "unavailable" keeps its line.
    if (isNumber && typeof source.reading.value === "string") {
      return this.loadLines([{ ...source, style: "line" }], false);
    }
    const steps = rowsOf(responses.steps, 0);
    const rows = responses.readings ? rowsOf(responses.readings, 0) : steps;
    // The gateway does not know that this number is a state, so only its average has the state at the start.
    if (responses.readings && steps[0]?.cells[1] === null) {
      const start = Math.max(steps[0].start, this.span.start);
      rows.unshift({ start, end: start, cells: [steps[0].cells[0]] });
    }
    const { points, texts } = stepPoints(rows, Math.min(this.span.end, now));
    this.tracks.push({ ...source, texts, points: withGaps(points, steps) });
  }
}
