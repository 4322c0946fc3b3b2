// The dialogs of the Charts page: dates, the CSV download, and pinning.

import { get, path, request, send } from "../../lib/api.js";
import { fromWall, periodText, toWall } from "../../lib/chart/time.js";
import { field, fields, formDialog, input, select } from "../../lib/form.js";
import { QUERY_TIMEOUT_MS, historyPath, timeParameters } from "../../lib/history/load.js";
import { PERIOD_STEPS, isoTime } from "../../lib/history/spec.js";
import { PINNED_CHARTS } from "../../lib/resources.js";
import { confirmAction, download, muted, toast } from "../../lib/ui.js";

/** @import { ChartHistory } from "../../lib/history/load.js" */
/** @import { ChartSpec } from "../../lib/history/spec.js" */

const MAX_NAME_CHARS = 80;

/** @type {(time: number, zone?: string) => string} */
const localText = (time, zone) => isoTime(toWall(time, zone)).slice(0, 16);

/**
 * @param {ChartHistory} history
 * @param {(range: ChartSpec) => unknown} choose
 */
export function chooseDates({ span, timeZone }, choose) {
  const attributes = { type: "datetime-local", required: true, min: "1970-01-01T00:00", max: "2199-01-01T00:00" };
  formDialog("Choose dates", {
    submitText: "Show",
    submit(values, close) {
      const [start, end] = [values.from, values.to].map((text) => fromWall(Date.parse(`${text}Z`), timeZone));
      if (end <= start) throw new Error("The end must be later than the start.");
      close();
      choose({ range: undefined, ...timeParameters({ start, end }) });
    },
  },
  fields(
    field("From", input("from", localText(span.start, timeZone), attributes)),
    field("To", input("to", localText(span.end, timeZone), attributes))),
  timeZone && muted(`Times in ${timeZone}.`));
}

/**
 * Streams a response into a file. Where a page may not write files, as on plain HTTP, the browser collects it as a
 * blob, outside the page's heap. Either way, a response that breaks off leaves no partial data.
 * @param {string} suggestedName
 * @param {() => Promise<Response>} fetchFile
 */
async function saveResponse(suggestedName, fetchFile) {
  const file = await /** @type {any} */ (window).showSaveFilePicker?.({ suggestedName });
  const response = await fetchFile();
  try {
    if (file) await response.body?.pipeTo(await file.createWritable());
    else download(suggestedName, await response.blob());
  } catch (cause) {
    const advice = "Try a shorter range, or the command tidegate history.";
    throw new Error(`The download broke off, so nothing was saved. ${advice}`, { cause });
  }
}

/** @param {ChartHistory} history */
export function downloadCsv({ tracks, span, timeZone, period }) {
  /** @type {[step: string, text: string][]} */
  const steps = Object.entries(PERIOD_STEPS).map(([name, step]) => [step, `One for each ${name}`]);
  const hasBars = tracks.some(({ style }) => style === "bars");
  const dates = [span.start, span.end - 1].map((time) => localText(time, timeZone).slice(0, 10));
  const closed = new AbortController();
  const element = formDialog("Download as CSV", {
    submitText: "Download",
    async submit({ step }, close) {
      const query = { ...timeParameters(span), step, format: "csv" };
      const distinct = [...new Map(tracks.map((track) => [historyPath([track]), track])).values()];
      const aggregates = tracks.map(({ style }) => (style === "bars" ? "increase" : ""));
      const target = step ? historyPath(tracks, aggregates) : historyPath(distinct);
      const fetchFile = () => send("GET", target, { query, signal: closed.signal, timeoutMs: QUERY_TIMEOUT_MS });
      await saveResponse(`history-${dates.join("-to-")}.csv`, fetchFile).then(close, (error) => {
        if (error.name !== "AbortError" && !closed.signal.aborted) throw error;
      });
    },
  },
  muted(periodText(span.start, span.end, timeZone)),
  field("Rows", select("step", [["", "Every reading"], ...steps], hasBars ? PERIOD_STEPS[period] : ""),
    "A row has the average, minimum and maximum, or the consumption, of its period within the range."));
  element.addEventListener("close", () => closed.abort());
}

/**
 * @param {ChartSpec} spec
 * @param {ChartHistory} history
 */
export function pinChart(spec, { tracks }) {
  const suggestion = [...new Set(tracks.map(({ reading }) => reading.label))].join(", ").slice(0, MAX_NAME_CHARS);
  formDialog("Pin this chart to Home", {
    submitText: "Pin",
    async submit({ name }, close) {
      /** @type {{charts: {name: string}[]}} */
      const { charts } = await get(PINNED_CHARTS);
      const isTaken = charts.some((chart) => chart.name === name);
      if (isTaken && !(await confirmAction("Replace the chart?", "A pinned chart has this title.", "Replace"))) return;
      await request("PUT", PINNED_CHARTS + path`/${name}`, { json: spec });
      close();
      toast("Pinned to Home.");
    },
  }, field("Title", input("name", suggestion, { required: true, maxlength: MAX_NAME_CHARS }),
    `All users see the chart. ${spec.to ? "It keeps its dates." : "It follows the present."}`));
}
