// Tables. On a phone, each row becomes a small list of names and values.

import { fill, h } from "./dom.js";
import { number } from "./format.js";
import { button } from "./ui.js";

/** @import { Child } from "./dom.js" */

export const PAGE_SIZE = 25;

/**
 * @template Row
 * @typedef {object} Column
 * @property {string} title
 * @property {(row: Row) => Child} cell
 * @property {"number" | "actions"} [kind] Both are aligned right. The title of `actions` is only for screen readers.
 */

/**
 * A table for a short list. Columns that are `false` are left out.
 * @template Row
 * @param {(Column<Row> | false)[]} columns
 * @param {Row[]} rows
 * @param {(row: Row, index: number, rows: Row[]) => string | false} [headingOf] The heading that precedes a row.
 */
export function table(columns, rows, headingOf = () => false) {
  const shown = columns.filter((column) => column !== false);
  const heading = (/** @type {string | false} */ text) =>
    text && h("tr", { class: "table-group" }, h("th", { scope: "rowgroup", colspan: shown.length }, text));
  return h("table", null,
    h("thead", null, h("tr", null, shown.map(({ title, kind }) =>
      h("th", { scope: "col", class: kind }, h("span", { class: kind === "actions" && "visually-hidden" }, title))))),
    h("tbody", null, rows.map((row, index) => [
      heading(headingOf(row, index, rows)),
      h("tr", null, shown.map(({ title, kind, cell }) =>
        h("td", { class: kind, "data-title": title }, h("div", null, cell(row))))),
    ])));
}

/**
 * @template Row
 * @typedef {object} PageOfRows
 * @property {Row[]} rows
 * @property {boolean} hasMore
 * @property {number} [total]
 */

/**
 * A table with pages. It is empty until the first call of `refresh`.
 * @template Row
 * @param {object} options
 * @param {(Column<Row> | false)[]} options.columns
 * @param {(page: number) => Promise<PageOfRows<Row>> | PageOfRows<Row>} options.load Pages count from 1.
 * @param {() => Child} options.empty
 * @param {(row: Row, index: number, rows: Row[]) => string | false} [options.headingOf]
 */
export function pagedTable({ columns, load, empty, headingOf }) {
  const element = h("div", { class: "paged" });
  let page = 1;
  let lastRequest = 0;

  /**
   * Loads the current page again, or another one.
   * @param {number} [target]
   * @returns {Promise<void>}
   */
  async function refresh(target = page) {
    const request = ++lastRequest;
    page = target;
    const { rows, hasMore, total } = await load(target);
    if (request !== lastRequest) return;
    if (rows.length === 0 && page > 1) return refresh(page - 1);
    const step = (/** @type {string} */ text, /** @type {number} */ by, /** @type {boolean} */ isPossible) =>
      Object.assign(button(text, () => refresh(page + by), { small: true }), { disabled: !isPossible });
    const pageCount = total === undefined ? "" : ` of ${number(Math.ceil(total / PAGE_SIZE))}`;
    const content = h("div", null,
      rows.length === 0 ? empty() : table(columns, rows, headingOf),
      (page > 1 || hasMore) && h("div", { class: "pager row end" },
        h("span", { class: "muted" }, `Page ${number(page)}${pageCount}`),
        step("Previous", -1, page > 1), step("Next", 1, hasMore)));
    // An unchanged table keeps the user's text selection and hover state.
    const state = JSON.stringify(rows);
    if (state !== shownState || !content.isEqualNode(element.firstChild)) fill(element, content);
    shownState = state;
  }

  let shownState = "";
  return { element, refresh };
}

/**
 * Cuts a page from a list that the gateway returns whole.
 * @template Row
 * @param {Row[]} rows
 * @param {number} page
 * @returns {PageOfRows<Row>}
 */
export function pageOf(rows, page) {
  const end = page * PAGE_SIZE;
  return { rows: rows.slice(end - PAGE_SIZE, end), hasMore: rows.length > end, total: rows.length };
}

/**
 * The query for a page of a list in Cumulocity's format.
 * @param {number} page
 */
export function pageQuery(page) {
  return { pageSize: PAGE_SIZE, currentPage: page, withTotalElements: true };
}

/**
 * Reads the response to a `pageQuery`.
 * @param {any} response
 * @param {string} field The field that has the list.
 * @returns {PageOfRows<any>}
 */
export function pageFrom(response, field) {
  const { currentPage, totalElements: total } = response.statistics;
  return { rows: response[field], hasMore: currentPage * PAGE_SIZE < total, total };
}
