// One value's table in a monthly record, which is one page in print. The gateway has formatted its cells.

import { h } from "../../lib/dom.js";
import { table } from "../../lib/table.js";
import { badge, card, muted } from "../../lib/ui.js";

/** @typedef {{date?: string, cells: string[], hasReadings?: boolean, exceedsLimit?: boolean}} Row */
/** @typedef {{name: string, columns: string[], days: Row[], total: string[], notes: string[]}} ValueRecord */

/** The dates are already local. `Date.parse` reads them as UTC, so any other zone could move them by a day. */
const CALENDAR = { timeZone: "UTC", calendar: "gregory" };
const dayFormat = new Intl.DateTimeFormat(undefined, { ...CALENDAR, weekday: "short", day: "numeric", month: "short" });
const monthFormat = new Intl.DateTimeFormat(undefined, { ...CALENDAR, month: "long", year: "numeric" });

/** @param {Row} row Only the row of the whole month has no date. */
function dayCell({ date, hasReadings, exceedsLimit }) {
  if (!date) return "Month";
  return [h("time", { datetime: date }, dayFormat.format(Date.parse(date))),
    !hasReadings && badge("No readings", "warning"), exceedsLimit && badge("Beyond limit", "bad")];
}

/**
 * @param {string} title
 * @param {{month: string, timeZone: string, created: string, values: ValueRecord[]}} record Of one value.
 */
export function recordSheet(title, { month, timeZone, created, values: [{ name, columns, days, total, notes }] }) {
  /** @type {import("../../lib/table.js").Column<Row>[]} */
  const results = columns.map((heading, index) =>
    ({ title: heading, kind: "number", cell: (row) => row.cells[index] }));
  return card({ title, class: "record-sheet" },
    h("p", null, h("strong", null, `Record of ${monthFormat.format(Date.parse(month))}`), `, with days in ${timeZone}`),
    h("div", { class: "record-table", role: "group", "aria-label": title, tabindex: 0 },
      table([{ title: "Day", cell: dayCell }, ...results], [...days, { cells: total }])),
    notes.length > 0 && h("ul", { class: "plain" }, notes.map((note) => h("li", null, note))),
    muted(`Made on ${created} from `, h("bdi", null, name), "."));
}
