// Tries a rule on stored history or on a CSV file, and draws when it would have fired.

import { request } from "../../lib/api.js";
import { chart } from "../../lib/chart.js";
import { DAY_MS } from "../../lib/chart/time.js";
import { fill, h } from "../../lib/dom.js";
import {
  encodingSelect, field, fields, folded, input, linesOf, select, spreadsheetText, textArea,
} from "../../lib/form.js";
import { count, dateTime, number } from "../../lib/format.js";
import { badge, button, card, errorNotice, muted } from "../../lib/ui.js";
import { loadDevices, valueTitle } from "./names.js";
import { parseRef } from "./spec.js";
import { firingTable, warningNotice } from "./status.js";

/** @import { Mark } from "../../lib/chart.js" */

/** @type {[daysOrFile: string, text: string][]} */
const SOURCES =
  [["1", "Last 24 hours"], ["7", "Last 7 days"], ["30", "Last 30 days"], ["365", "Last year"], ["csv", "A CSV file"]];

/**
 * @param {{firings: any[], firingCount: number, activity: number[][]}} result
 * @returns {Mark[]}
 */
function marksOf({ firings, firingCount, activity }) {
  const counts = firings.length < firingCount ? activity
    : firings.map(({ time, branch }) => [Date.parse(time), Number(branch === "then"), Number(branch === "else")]);
  /** @type {(column: number, tone: Mark["tone"], text: string) => Mark[]} */
  const marks = (column, tone, text) => counts.filter((row) => row[column] > 0).map(([time]) => ({ time, tone, text }));
  return [...marks(1, "warning", "Then"), ...marks(2, "neutral", "Otherwise")];
}

/**
 * Values of the same name share a chart, such as the temperatures inside and outside.
 * @param {any} result
 */
function charts(result) {
  const [from, end] = [result.from, result.to].map(Date.parse);
  const drawn = /** @type {any[]} */ (result.series).filter(({ kind, points }) => kind !== "text" && points.length > 0);
  const marks = marksOf(result);
  // The short history of a new device would be a sliver at the right edge.
  const first = Math.min(...drawn.map(({ points }) => points[0][0]), ...marks.map(({ time }) => time));
  const start = end - first < (end - from) / 4 ? first : from;
  const keyOf = (/** @type {any} */ { kind, name }) => `${kind} ${parseRef(name).value}`;
  const groups = [...new Set(drawn.map(keyOf))].map((key) => drawn.filter((series) => keyOf(series) === key));
  if (groups.length === 0 && result.firingCount > 0) groups.push([]);
  return groups.map((group) => {
    const titleOf = (/** @type {string} */ name) => valueTitle(parseRef(name));
    const isOnOff = group.every(({ kind }) => kind === "boolean");
    /** @type {import("../../lib/chart/shapes.js").Series[]} */
    const series = group.map(({ name, computed, points }) => ({
      name: titleOf(name) + (computed ? ", by the rule" : ""),
      style: isOnOff ? "steps" : "line",
      points: isOnOff ? [...points, [end, points.at(-1)[1]]].map(([time, state]) => [time, Number(state)]) : points,
    }));
    const label = `Chart of ${[...group.map(({ name }) => titleOf(name)), "firings"].join(", ")}`;
    const format = (/** @type {number} */ value) => (group.length === 0 ? "" : value ? "On" : "Off");
    const { element, update } = chart(label);
    update({ series, start, end, marks, ...(isOnOff && { format, fixedTicks: [0, 1] }) });
    return element;
  });
}

/**
 * @param {any} result
 * @param {any} rule
 */
async function report(result, rule) {
  const { from, to, valueCount, firingCount, firings, warnings } = result;
  const list = firingTable(() => rule, () => firings, () => null);
  const charted = /** @type {any[]} */ (result.series).map(({ name }) => parseRef(name).device);
  await Promise.all([list.refresh(), loadDevices(charted)]);
  return [
    warningNotice(warnings, rule),
    h("div", { class: "card-header" },
      h("p", { role: "status" }, h("strong", null, `The rule would have fired ${count(firingCount, "time")}.`),
        h("small", { class: "detail" }, `${count(valueCount, "value")} from ${dateTime(from)} to ${dateTime(to)}`)),
      firingCount > 0 && h("div", { class: "row" }, badge("╎ Then", "warning"), badge("┊ Otherwise"))),
    h("div", { class: "chart-stack" }, charts(result)),
    firings.length < firingCount && muted(`The list has the first ${number(firings.length)}.`),
    list.element,
  ];
}

/** The options that errors in a CSV file name. */
function csvFormat() {
  const [map, units] = [textArea("", "", { rows: 2 }), textArea("", "", { rows: 2 })];
  const [groupBy, timeColumn, timeZone] = [input("", ""), input("", ""), input("", "")];
  const dateOrder = select("", [["", "Detect"], ["dmy", "dmy"], ["mdy", "mdy"], ["ymd", "ymd"]], "");
  const decimalMark = select("", [["", "Detect"], ["point", "Point"], ["comma", "Comma"]], "");
  const repeatedHour = select("", [["", "Detect"], ["first", "First"], ["second", "Second"]], "");
  const element = folded("File format", fields(
    field("Map", map, "SERIES=ALIAS on each line."), field("Units of series", units, "SERIES=UNIT on each line."),
    field("Date order", dateOrder), field("Decimal mark", decimalMark), field("Time column", timeColumn),
    field("Time zone of the file", timeZone), field("Repeated hour", repeatedHour),
    field("Group by", groupBy, "Columns, or a comma for none.")));
  const pairs = (/** @type {{value: string}} */ { value }) =>
    Object.fromEntries(linesOf(value).map((line) => line.split(/\s*=\s*(?=[^=]*$)/)));
  const chosen = () =>
    Object.entries({ timeColumn, timeZone, dateOrder, decimalMark, repeatedHour }).filter(([, { value }]) => value);
  const read = () => ({
    map: pairs(map), units: pairs(units), groupBy: groupBy.value ? groupBy.value.split(/\s*,\s*/) : undefined,
    ...Object.fromEntries(chosen().map(([name, { value }]) => [name, value])),
  });
  return { element, read };
}

/**
 * @param {() => {name?: string, rule: any}} subject
 * @param {AbortSignal} signal
 * @param {HTMLElement} [editor] The form of an unsaved rule. An edit removes the result, which no longer applies.
 */
export function trialCard(subject, signal, editor) {
  const file = input("", null, { type: "file", accept: ".csv,.txt" });
  const encoding = encodingSelect();
  const format = csvFormat();
  const fileField = h("div", { class: "stack" },
    fields(field("CSV file", file, "From Home Assistant, InfluxDB, Grafana or a spreadsheet."),
      field("Encoding", encoding)),
    format.element);
  fileField.hidden = true;
  /** @type {HTMLSelectElement} */
  const source = select("", SOURCES, "7",
    { "aria-label": "Try it on", oninput: () => (fileField.hidden = source.value !== "csv") });
  const intro = muted("See when the rule would have fired. Nothing is sent or stored.");
  const output = h("div", { class: "stack" }, intro);
  editor?.addEventListener("input", () => fill(output, intro));

  async function data() {
    if (source.value !== "csv") return { from: new Date(Date.now() - Number(source.value) * DAY_MS) };
    if (!file.files?.[0]) throw new Error("Choose a CSV file.");
    return { csv: await spreadsheetText(file.files[0], encoding.value), csvOptions: format.read() };
  }

  async function run() {
    try {
      const { name, rule } = subject();
      const json = { name, rule: editor && rule, ...(await data()) };
      fill(output, await report(await request("POST", "/tidegate/v1/rule-trials", { json, signal }), rule));
    } catch (error) {
      fill(output, errorNotice(error));
    }
  }

  const actions = [source, button("Try", run, { icon: "play" })];
  return card({ title: "Try the rule", class: "rules-trial", actions }, fileField, output);
}
