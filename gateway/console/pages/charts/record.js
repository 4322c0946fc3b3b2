// A month's record of a chart's values, for reading and printing. The address holds the values, month and limits.

import { request } from "../../lib/api.js";
import { fill, h } from "../../lib/dom.js";
import { field, fields, folded, form, input } from "../../lib/form.js";
import { shorten } from "../../lib/format.js";
import { QUERY_TIMEOUT_MS, recordPath } from "../../lib/history/load.js";
import { chartAddress, parseAddress, recordAddress } from "../../lib/history/spec.js";
import { button, card, emptyState, errorNotice, errorText, linkButton, muted, pageHeader } from "../../lib/ui.js";
import { recordSheet } from "./record-sheet.js";
import { findSources } from "./sources.js";

/** @import { Source } from "../../lib/history/load.js" */
/** @import { RecordSpec } from "../../lib/history/spec.js" */

const TITLE = "Monthly record";
/** Some browsers have no month picker, and show a text field instead. */
const MONTH_FIELD = { type: "month", required: true, pattern: "\\d{4}-(0[1-9]|1[0-2])", placeholder: "YYYY-MM" };
const LIMITS = /** @type {const} */ ([["below", "Lower limit"], ["above", "Upper limit"]]);

/**
 * @param {string} month Such as `2026-12`.
 * @param {number} count
 */
function addMonths(month, count) {
  const [year, number] = month.split("-").map(Number);
  return new Date(Date.UTC(year, number - 1 + count)).toISOString().slice(0, 7);
}

/**
 * @param {Source} source
 * @param {RecordSpec} spec
 */
function limitFields({ name, style, reading: { unit }, colour: position = 0 }, spec) {
  // A sensor that now reports a text such as "unavailable" keeps its limits.
  if (style !== "line" && !spec.above[position] && !spec.below[position]) return [];
  return h("fieldset", null, h("legend", null, name), fields(LIMITS.map(([side, label]) =>
    field(unit ? `${label} (${unit})` : label,
      input(side + position, spec[side][position], { type: "number", step: "any", max: false })))));
}

/**
 * Each value has a request of its own. Its days then begin in the time zone of its own site, and a value that the
 * gateway refuses does not hide the others.
 * @param {Source[]} sources
 * @param {RecordSpec} spec
 * @param {AbortSignal} signal
 */
async function loadSheets(sources, { month, above, below }, signal) {
  const sheets = [];
  /** @type {Map<string, string[]>} The names of the values, by error message. */
  const failures = new Map();
  for (const source of sources) {
    const { name, style, colour: position = 0 } = source;
    const aggregate = style === "bars" ? "increase,last,count" : "";
    const query = { month, aggregate, above: above[position], below: below[position] };
    try {
      const record = await request("GET", recordPath(source), { query, signal, timeoutMs: QUERY_TIMEOUT_MS });
      // The last month is not the same in all time zones.
      month = record.month;
      sheets.push(recordSheet(name, record));
    } catch (error) {
      const message = errorText(error);
      failures.set(message, [...failures.get(message) ?? [], name]);
    }
  }
  const errors = [...failures].map(([message, names]) =>
    (names.length === sources.length ? message : `${names.join(", ")}: ${message}`));
  return { month, sheets, errors };
}

/** @param {import("../../lib/page.js").Page} page */
export async function renderRecord({ root, query, signal }) {
  const { spec: { values = [], consumption = [] }, ignored } = parseAddress(query);
  const keys = [...values, ...consumption];
  if (keys.length === 0) {
    const hint = "Add values to a chart, and choose Monthly record there.";
    const explanation = emptyState("calendar", "No values are chosen", hint, linkButton("Open Charts", "#/charts"));
    return fill(root, pageHeader(TITLE), card({}, explanation));
  }
  /** @type {RecordSpec} */
  let spec = { month: query.get("month") ?? "", above: query.getAll("above"), below: query.getAll("below") };
  /** @type {Set<string>} */
  const problems = new Set();
  if (ignored.length > 0) problems.add(`These parts of the address were ignored: ${shorten(ignored.join(", "), 200)}`);
  const sources = await findSources({ values, consumption }, { problems, signal });
  let shownMonth = "";
  let loading = new AbortController();

  const month = input("month", spec.month, MONTH_FIELD);
  const limitSets = sources.flatMap((source) => limitFields(source, spec));
  const limits = folded("Limits", muted("The record shows for how long a value was beyond a limit."), limitSets);
  limits.hidden = limitSets.length === 0;
  limits.open = [...spec.above, ...spec.below].some(Boolean);
  const controls = form({ submitText: "Show", submit },
    h("div", { class: "row record-month" },
      field("Month", month), button("Previous month", () => move(-1)), button("Next month", () => move(1))),
    limits);
  const print = button("Print", () => window.print());
  const results = h("div", { class: "stack record-sheets" });

  /** @param {number} count */
  function move(count) {
    if (!month.reportValidity()) return;
    month.value = addMonths(month.value, count);
    controls.requestSubmit();
  }

  /** @param {Record<string, string>} entries */
  function submit(entries) {
    const limitsOf = (/** @type {string} */ side) => keys.map((_, position) => entries[side + position] ?? "");
    // Until the user picks a month, a bookmark always opens the last one.
    const wantedMonth = entries.month === shownMonth ? spec.month : entries.month;
    spec = { month: wantedMonth, above: limitsOf("above"), below: limitsOf("below") };
    const address = recordAddress({ values, consumption }, spec);
    if (address !== location.hash) history.pushState(null, "", address);
    void show();
  }

  async function show() {
    loading.abort();
    loading = new AbortController();
    const loadSignal = AbortSignal.any([signal, loading.signal]);
    const enteredMonth = month.value;
    shownMonth = "";
    print.disabled = true;
    // The old tables would pass for those of the new month.
    fill(results, muted("Loading…"));
    const loaded = await loadSheets(sources, spec, loadSignal);
    if (loadSignal.aborted) return;
    if (loaded.sheets.length > 0) {
      shownMonth = loaded.month;
      if (month.value === enteredMonth) month.value = shownMonth;
      print.disabled = false;
    }
    fill(results, [...problems, ...loaded.errors].map((text) => errorNotice(text)), loaded.sheets);
  }

  root.classList.add("record");
  fill(root, pageHeader(TITLE, { parent: ["Charts", chartAddress({ values, consumption })], actions: print }),
    card({}, controls), results);
  await show();
}
