// The current values of a device as tiles, and their history. Both show one page of the values.

import { get, path } from "../../lib/api.js";
import { h } from "../../lib/dom.js";
import { searchBox } from "../../lib/form.js";
import { count, dateTime, number, shorten } from "../../lib/format.js";
import { patch } from "../../lib/patch.js";
import { DEVICES } from "../../lib/resources.js";
import { pageFrom, pageQuery, pagedTable } from "../../lib/table.js";
import { button, card, emptyState, infoDialog, stat } from "../../lib/ui.js";
import { ageOf, breakable, orderedValues, qualityBadge, readingText, valueText, withState } from "../../lib/values.js";
import { historyCard } from "./history.js";

const VALUES_PER_PAGE = 12;
const MAX_TEXT_CHARS = 40;

/**
 * On/off and text values have a list of changes.
 * @param {string} id
 * @param {import("../../lib/values.js").Value} reading
 */
async function showChanges(id, reading) {
  const { name, label } = reading;
  const list = pagedTable({
    columns: [
      { title: "Time", cell: ({ time }) => dateTime(time) },
      { title: "Value", cell: ({ value }) => valueText(value, reading) },
    ],
    load: async (page) =>
      pageFrom(await get(DEVICES + path`/id:${id}/changes`, { value: name, ...pageQuery(page) }), "changes"),
    empty: () => "No changes are stored.",
  });
  await list.refresh();
  infoDialog(`History of ${label}`, list.element);
}

/**
 * @param {any} device
 * @param {import("../../lib/values.js").Value} reading
 */
function tile(device, reading) {
  const outOfRange = device.outOfRange?.[reading.name];
  const { name, label, value, unit } = reading;
  const changes = typeof value !== "number" &&
    button("History", () => showChanges(device.objectId, reading),
      { small: true, kind: "quiet", label: `History of ${label}` });
  const text = shorten(readingText(withState(device, reading)), MAX_TEXT_CHARS);
  const element = stat(breakable(label), [text, " ", h("small", null, unit)],
    { detail: [ageOf(reading), qualityBadge(reading), changes] });
  element.dataset.key = name;
  element.title = name;
  element.classList.toggle("doubtful", Boolean(reading.quality));
  if (outOfRange) {
    element.append(h("small", null, `${count(outOfRange.count, "reading")} out of range, last ${valueText(outOfRange.value)}`));
  }
  return element;
}

/** @param {import("../../lib/page.js").Page} page */
export function valueCards(page) {
  const history = historyCard(page);
  /** @type {any} */
  let device;
  /** @type {import("../../lib/values.js").Value[]} */
  let all = [];
  let [filter, offset] = ["", 0];
  const tiles = h("div", { class: "stack" });
  const pager = h("div", { class: "row devices-total" });
  const search = searchBox("Filter values", (text) => {
    [filter, offset] = [text.toLowerCase(), 0];
    show();
  });
  const toolbar = h("div", { class: "row" }, search, pager);

  function show() {
    const matching = all.filter(({ name, label }) => `${name} ${label}`.toLowerCase().includes(filter));
    const shown = matching.slice(offset, offset + VALUES_PER_PAGE);
    const step = (/** @type {string} */ text, /** @type {number} */ by) => {
      const go = () => {
        offset += by;
        show();
      };
      return Object.assign(button(text, go, { small: true }), { disabled: !matching[offset + by] });
    };
    toolbar.hidden = all.length <= VALUES_PER_PAGE;
    const total = count(matching.length, "value");
    patch(pager, shown.length > 0 && [
      h("span", { class: "muted" }, `${number(offset + 1)}–${number(offset + shown.length)} of ${total}`),
      step("Previous", -VALUES_PER_PAGE), step("Next", VALUES_PER_PAGE),
    ]);
    const [main, diagnostic] = [false, true].map((kind) => {
      const elements = shown.filter(({ isDiagnostic }) => isDiagnostic === kind)
        .map((value) => tile(device, value));
      return elements.length > 0 && h("div", { class: "stats devices-tiles" }, elements);
    });
    patch(tiles, shown.length > 0 ? [main, diagnostic && h("h2", null, "Diagnostics"), diagnostic] : card({}, filter
      ? emptyState("search", "No value matches")
      : emptyState("overview", "No values yet", "Values and charts appear as soon as the device sends some.")));
    history.update(device, shown);
  }

  return {
    elements: [toolbar, tiles, history.element],
    /** @param {any} current */
    update(current) {
      device = current;
      all = orderedValues(device);
      if (offset >= all.length) offset = 0;
      show();
    },
  };
}
