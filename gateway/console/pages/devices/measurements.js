// The last values of a device as tiles, and their charts. Both show one page of the device's series.

import { fill, h } from "../../lib/dom.js";
import { searchBox } from "../../lib/form.js";
import { count, number } from "../../lib/format.js";
import { every } from "../../lib/live.js";
import { button, card, emptyState, showError, stat, timeAgo } from "../../lib/ui.js";
import { historyCard, valueFormat } from "./history.js";
import { lastValues } from "./last-values.js";

/** Longer than usual, because a refresh takes several requests. */
const REFRESH_MS = 5000;
const SERIES_PER_PAGE = 12;
const formatValue = valueFormat(7);

/** @param {import("./last-values.js").DeviceSeries} series */
function tile({ label, last }) {
  const value = last ? [formatValue(last.value), " ", h("small", null, last.unit)] : "–";
  return stat(label, value, { detail: last && timeAgo(last.time) });
}

/**
 * @param {import("../../lib/page.js").Page} page
 * @param {string} id
 */
export async function measurementCards(page, id) {
  const values = lastValues(id, page.signal);
  const history = historyCard(page, id);
  let all = await values.refresh();
  let [filter, offset] = ["", 0];
  const tiles = h("div");
  const pager = h("div", { class: "row devices-total" });
  const search = searchBox("Filter series", (text) => {
    [filter, offset] = [text.toLowerCase(), 0];
    return show();
  });
  const toolbar = h("div", { class: "row" }, search, pager);

  /** Draws the tiles, and returns their series. */
  function drawTiles() {
    const matching = all.filter(({ key, label }) => `${key} ${label}`.toLowerCase().includes(filter));
    const shown = matching.slice(offset, offset + SERIES_PER_PAGE);
    const step = (/** @type {string} */ text, /** @type {number} */ target) => {
      const go = () => {
        offset = target;
        return show();
      };
      return Object.assign(button(text, go, { small: true }), { disabled: target < 0 || target >= matching.length });
    };
    toolbar.hidden = all.length <= SERIES_PER_PAGE;
    history.element.hidden = shown.length === 0;
    const total = count(matching.length, "series", "series");
    fill(pager, shown.length > 0 && [
      h("span", { class: "muted" }, `${number(offset + 1)}–${number(offset + shown.length)} of ${total}`),
      step("Previous", offset - SERIES_PER_PAGE), step("Next", offset + SERIES_PER_PAGE),
    ]);
    fill(tiles, shown.length > 0 ? h("div", { class: "stats devices-tiles" }, shown.map(tile)) : card({}, filter
      ? emptyState("search", "No series matches")
      : emptyState("overview", "No measurements yet", "Values and charts appear as soon as the device sends some.")));
    return shown;
  }

  async function show() {
    const shown = drawTiles();
    await Promise.all([history.update(shown), values.lookUp(shown)]);
    drawTiles();
  }

  show().catch(showError);
  every(REFRESH_MS, page.signal, async () => {
    all = await values.refresh();
    await show();
  });
  return [toolbar, tiles, history.element];
}
