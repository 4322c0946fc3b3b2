// The charts on a device's page. Zooming continues on the Charts page.

import { fill, h } from "../../lib/dom.js";
import { select } from "../../lib/form.js";
import { MAX_VALUES, RANGES, chartAddress, joinKey, lengthOf, recordAddress } from "../../lib/history/spec.js";
import { captionOf, historyView } from "../../lib/history/view.js";
import { navigate, replaceQuery } from "../../lib/page.js";
import { card, linkButton } from "../../lib/ui.js";
import { toSource } from "../charts/sources.js";

/** @import { Source } from "../../lib/history/load.js" */

/** @param {Source[]} sources */
const keysOf = (sources) => sources.map(({ device, reading }) => joinKey(device.id, reading.name));

/** @param {Source[]} sources */
function fieldsOf(sources) {
  const bars = sources.filter(({ style }) => style === "bars");
  return { values: keysOf(sources.filter((source) => !bars.includes(source))), consumption: keysOf(bars) };
}

/** @param {import("../../lib/page.js").Page} page */
export function historyCard({ query, signal }) {
  const onchange = () => {
    replaceQuery({ range: choice.value });
    show();
  };
  const choice = select("range", Object.entries(RANGES), query.get("range"), { "aria-label": "Time range", onchange });
  const open = linkButton("Open in Charts", "#/charts", { icon: "chart" });
  const record = linkButton("Monthly record", recordAddress({}), { icon: "calendar" });
  const caption = h("small", { class: "muted" });
  const view = historyView(signal, {
    isOverview: true,
    onZoom: (dates, tracks) => navigate(chartAddress({ ...fieldsOf(tracks), ...dates })),
    onShown: ({ history }) => fill(caption, captionOf(history)),
  });
  const element = card({ title: "History", actions: [choice, open, record] }, view.elements, caption);
  /** @type {Source[]} */
  let sources = [];
  let isRangeChosen = query.has("range");

  function show() {
    const main = sources.filter(({ reading }) => !reading.isDiagnostic);
    const fields = fieldsOf((main.length > 0 ? main : sources).slice(0, MAX_VALUES));
    open.href = chartAddress({ ...fields, range: choice.value });
    record.href = recordAddress(fields);
    void view.show({ range: choice.value, marks: false }, () => sources);
  }

  /**
   * @param {any} device
   * @param {import("../../lib/values.js").Value[]} values
   */
  function update(device, values) {
    const previous = JSON.stringify(fieldsOf(sources));
    const drawn = values.filter(({ value }) => typeof value !== "string");
    sources = drawn.map((value) => {
      const source = toSource(device, value);
      return { ...source, name: value.label, style: value.class === "counter" ? "bars" : source.style };
    });
    element.hidden = sources.length === 0;
    if (JSON.stringify(fieldsOf(sources)) === previous) return;
    const age = Date.now() - Math.max(...drawn.map(({ time }) => Date.parse(time)));
    if (!isRangeChosen) choice.value = Object.keys(RANGES).slice(1).find((range) => lengthOf(range) > age) ?? "all";
    isRangeChosen = true;
    show();
  }

  return { element, update };
}
