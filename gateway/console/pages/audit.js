// The audit log: who changed what, when and from where.

import { get } from "../lib/api.js";
import { fill, h } from "../lib/dom.js";
import { field, fields, input, select } from "../lib/form.js";
import { capitalize, dateTime } from "../lib/format.js";
import { replaceQuery } from "../lib/page.js";
import { PAGE_SIZE, pagedTable } from "../lib/table.js";
import { card, muted, pageHeader, showError } from "../lib/ui.js";

/** @param {string | undefined} text */
const detail = (text) => text && h("small", { class: "detail" }, text);

/** @param {unknown} value */
const textOf = (value) => (Array.isArray(value) ? value : [value])
  .map((part) => (typeof part === "string" ? part : JSON.stringify(part))).join(", ");

/** @param {{field: string, old?: unknown, new?: unknown}} change */
const changeLine = (change) => h("div", null, h("span", { class: "muted" }, `${change.field}: `),
  "old" in change && [h("del", null, textOf(change.old)), " "], "new" in change && textOf(change.new));

/** @param {import("../lib/page.js").Page} page */
export async function render({ root, query, signal }) {
  const box = (/** @type {string} */ name, /** @type {string} */ type) => input(name, query.get(name) ?? "", { type });
  const filters = {
    Search: box("search", "search"),
    User: box("user", "search"),
    Action: select("action", [["", "All"], "create", "update", "delete", "command", "import"], query.get("action")),
    From: box("from", "date"),
    Before: box("to", "date"),
  };
  /** The last id of each page. New entries would shift numbered pages. */
  const lastIds = [""];
  const list = pagedTable({
    columns: [
      { title: "When", cell: ({ time }) => dateTime(time) },
      { title: "Who", cell: ({ user, via, from = "" }) => [user, detail(`${via} ${from}`)] },
      { title: "What", cell: ({ action, kind, name, request }) =>
        [`${capitalize(action)} ${kind} `, h("strong", null, name), detail(request)] },
      { title: "Changes", cell: ({ changes, omittedChanges }) =>
        [changes.map(changeLine), detail(omittedChanges && `and ${omittedChanges} more`)] },
    ],
    async load(page) {
      const values = Object.fromEntries(Object.values(filters).map(({ name, value }) => [name, value]));
      replaceQuery(values);
      const { entries, hasMore } =
        await get("/tidegate/v1/audit", { ...values, before: lastIds[page - 1], limit: PAGE_SIZE }, signal);
      lastIds[page] = entries.at(-1)?.id;
      return { rows: entries, hasMore };
    },
    empty: () => muted("No entries match."),
  });
  const controls = fields(Object.entries(filters).map(([label, control]) => field(label, control)));
  controls.addEventListener("change", () => list.refresh(1).catch(showError));
  await list.refresh();
  const description = "Who changed the setup, deleted data or sent commands. *** stands for what may be a secret.";
  fill(root, pageHeader("Audit log", { description }), card({}, controls),
    card({ class: "audit-entries" }, list.element));
}
