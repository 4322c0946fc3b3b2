// The dialogs that delete readings of a value, or remove the whole value. Both show first what would be lost.

import { path, send } from "../../lib/api.js";
import { fromWall, periodText, toWall } from "../../lib/chart/time.js";
import { fill, h } from "../../lib/dom.js";
import { field, fields, form, input, select } from "../../lib/form.js";
import { count, shorten } from "../../lib/format.js";
import { isoTime } from "../../lib/history/spec.js";
import { DEVICES } from "../../lib/resources.js";
import { table } from "../../lib/table.js";
import { button, dialog, errorNotice, muted, notice, row, toast } from "../../lib/ui.js";
import { valueText } from "../../lib/values.js";

/** @import { Source } from "../../lib/history/load.js" */
/** @import { Span } from "../../lib/history/spec.js" */
/** @typedef {Pick<Source, "device" | "reading" | "name">} Target */
/** @typedef {Record<string, string>} Filter */
/**
 * @typedef {{done: boolean, readings: number, changes: number, damagedChunks: number, lastTime: string, error?: string,
 *   examples: {time: string, value: number | boolean | string, unit: string}[]}} Report
 */

const MAX_TEXT_CHARS = 40;
const DAMAGED = "Damaged history in this range stays as it is. Run tidegate recover, and then delete again.";

/** @param {Report} report */
function amountOf({ readings, changes }) {
  if (changes === 0) return count(readings, "reading");
  return readings === 0 ? count(changes, "change") : `${count(readings, "reading")} and ${count(changes, "change")}`;
}

/**
 * Returns the final report. Without a filter, the request is for the whole value.
 * @param {Target} target
 * @param {Filter | undefined} filter
 * @param {{dryRun: boolean, signal: AbortSignal, onProgress: (report: Report) => void}} options
 * @returns {Promise<Report>}
 */
async function requestDeletion({ device, reading }, filter, { dryRun, signal, onProgress }) {
  const { name, fragment, series = name } = reading;
  const address = DEVICES + path`/id:${device.objectId}/values/${series}` + (filter ? "/readings" : "");
  const { body } = await send("DELETE", address, { query: { ...filter, fragment, dryRun }, signal });
  const reader = body?.pipeThrough(new TextDecoderStream()).getReader();
  let pending = "";
  let reason = "The connection was lost.";
  for (;;) {
    const part = await reader?.read().catch(() => signal.throwIfAborted());
    if (!part || part.done) throw new Error(`${reason} Try again to continue.`);
    const lines = (pending + part.value).split("\n");
    pending = lines.pop() ?? "";
    for (const report of lines.map((line) => JSON.parse(line))) {
      if (report.done) return report;
      reason = report.error ?? reason;
      onProgress(report);
    }
  }
}

/**
 * @param {Report} report
 * @param {string | undefined} timeZone
 * @param {(time: string) => unknown} [choose]
 */
function exampleTable({ readings, changes, examples, lastTime }, timeZone, choose) {
  const timeText = (/** @type {string} */ time) => periodText(Date.parse(time), Date.parse(time), timeZone);
  const textOf = (/** @type {Report["examples"][0]} */ { value, unit }) =>
    shorten(`${valueText(value)} ${unit}`.trim(), MAX_TEXT_CHARS);
  const shown = readings > 0 ? "the first, the lowest and the highest" : "the first";
  return [
    readings + changes > examples.length && muted(`They end on ${timeText(lastTime)}. Here are ${shown}:`),
    h("div", { class: "deletion-examples" }, table([
      { title: "Time", cell: ({ time }) => timeText(time) },
      { title: "Value", kind: "number", cell: textOf },
      choose !== undefined && examples.length > 1 && {
        title: "Actions",
        kind: "actions",
        cell: (example) => button("Only this", () => choose(example.time),
          { small: true, kind: "quiet", label: `Only this: ${textOf(example)} from ${timeText(example.time)}` }),
      },
    ], examples)),
  ];
}

/**
 * Opens a dialog with a form, and below it the preview. Only the preview has the button that deletes, so that it
 * deletes what is shown.
 * @param {string} title
 * @param {object} options
 * @param {Target[]} options.targets
 * @param {(values: Record<string, any>) => Filter} [options.filterOf] Without it, the whole value is removed.
 * @param {(target: Target) => void} [options.onTarget] Called with the chosen value before each preview.
 * @param {Filter} [options.firstFilter] For the first preview, instead of the form's.
 * @param {string} [options.timeZone]
 * @param {() => unknown} options.onDeleted
 * @param {import("../../lib/dom.js").Child[]} children
 */
function deletionDialog(title, { targets, filterOf, onTarget, firstFilter, timeZone, onDeleted }, ...children) {
  const choice = select("target", targets.map(({ name }, index) => [String(index), name]));
  const status = h("p", { role: "status", tabindex: -1 });
  const details = h("div", { class: "stack" });
  let running = new AbortController();
  let nextFilter = firstFilter;
  /** A deletion that has failed or was stopped can have changed the history too. */
  let hasStarted = false;

  function reset() {
    running.abort();
    running = new AbortController();
    fill(status);
    fill(details);
  }

  /**
   * Returns nothing if the request has failed or is outdated.
   * @param {Filter | undefined} filter
   * @param {boolean} dryRun
   */
  async function run(filter, dryRun) {
    // The focused button is about to go.
    if (details.contains(document.activeElement)) status.focus();
    reset();
    const { signal } = running;
    const verb = dryRun ? "Counting" : "Deleting";
    fill(status, `${verb}…`);
    const onProgress = (/** @type {Report} */ report) => fill(status, `${verb}: ${amountOf(report)} so far…`);
    try {
      return await requestDeletion(targets[Number(choice.value)], filter, { dryRun, signal, onProgress });
    } catch (error) {
      if (signal.aborted) return;
      fill(status);
      fill(details, errorNotice(error));
    }
  }

  /** @param {Filter | undefined} filter */
  async function confirm(filter) {
    // An edit would stop the deletion halfway.
    filters.inert = true;
    hasStarted = true;
    const report = await run(filter, false);
    filters.inert = false;
    if (!report) return;
    element.close();
    toast(`${filter ? "Deleted" : "Removed the value with"} ${amountOf(report)}.`);
  }

  /** @param {Filter | undefined} filter */
  async function preview(filter) {
    const report = await run(filter, true);
    if (!report) return;
    const isEmpty = filter !== undefined && report.readings + report.changes === 0;
    const choose = filter && ((/** @type {string} */ at) => preview({ ...filter, from: "", to: "", at }));
    const action = filter ? `Delete ${amountOf(report)}` : "Remove the value";
    fill(status, isEmpty ? "No reading matches." : h("strong", null, `This deletes ${amountOf(report)} for good.`));
    fill(details,
      report.damagedChunks > 0 && notice("warning", DAMAGED),
      report.examples.length > 0 && exampleTable(report, timeZone, choose),
      !isEmpty && row(button(action, () => confirm(filter), { kind: "danger" })));
  }

  const filters = form({
    submitText: "Preview",
    update: reset,
    cancel: () => element.close(),
    submit(values) {
      onTarget?.(targets[Number(choice.value)]);
      const filter = nextFilter ?? filterOf?.(values);
      nextFilter = undefined;
      void preview(filter);
    },
  }, field("Value", choice), ...children);
  const element = dialog(title, () => [filters, status, details]);
  element.addEventListener("close", () => {
    running.abort();
    if (hasStarted) onDeleted();
  });
  choice.addEventListener("change", () => filters.requestSubmit());
  filters.requestSubmit();
}

/**
 * @param {Target[]} targets The first is chosen.
 * @param {Span} span If it is a single millisecond, the first preview has only the reading of that time.
 * @param {string | undefined} timeZone
 * @param {() => unknown} onDeleted
 */
export function deleteReadings(targets, span, timeZone, onDeleted) {
  const times = { from: Math.floor(span.start / 1000) * 1000, to: Math.ceil(span.end / 1000) * 1000 };
  /** @type {(label: string, name: "from" | "to") => HTMLElement} */
  const timeField = (label, name) => field(label, input(name, isoTime(toWall(times[name], timeZone)).slice(0, 19), {
    type: "datetime-local", required: true, step: 1, min: "1970-01-01T00:00", max: "2199-01-01T00:00",
    // An untouched field keeps its time, even if the clocks show it twice.
    oninput: ({ target }) => target.value && (times[name] = fromWall(Date.parse(`${target.value}Z`), timeZone)),
  }));
  const numberInput = (/** @type {string} */ name) => input(name, "", { type: "number", step: "any", max: false });
  const unitHint = h("span");
  deletionDialog("Delete readings", {
    targets,
    timeZone,
    onDeleted,
    firstFilter: span.end - span.start === 1 ? { at: isoTime(span.start) } : undefined,
    onTarget: ({ reading }) => fill(unitHint, reading.unit && `Numbers in ${reading.unit}. `),
    filterOf({ target, above, below }) {
      if (times.to <= times.from) throw new Error("The end must be later than the start.");
      const unit = targets[Number(target)].reading.unit ?? "";
      return { from: isoTime(times.from), to: isoTime(times.to), above, below, unit };
    },
  },
  fields(timeField("From", "from"), timeField("To", "to")),
  fields(field("Only above", numberInput("above")), field("Only below", numberInput("below"))),
  muted(unitHint, timeZone && `Times in ${timeZone}. `, "The device's other values stay."));
}

/**
 * @param {Target[]} targets
 * @param {() => unknown} onDeleted
 */
export function removeValue(targets, onDeleted) {
  deletionDialog("Remove a value", { targets, onDeleted },
    muted("Its history and its pin are deleted. It returns if the device reports it again."));
}
