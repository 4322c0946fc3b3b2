// Charts of any values. The address holds the whole chart, and each change is an entry in the browser's history.

import { get } from "../lib/api.js";
import { DAY_MS, periodText } from "../lib/chart/time.js";
import { fill, h } from "../lib/dom.js";
import { checkbox, select } from "../lib/form.js";
import { count, shorten } from "../lib/format.js";
import {
  DEFAULT_RANGE, MAX_VALUES, PERIOD_STEPS, RANGES, chartAddress, joinKey, parseAddress, rangeText, recordAddress,
  zoomed,
} from "../lib/history/spec.js";
import { captionOf, historyView } from "../lib/history/view.js";
import { PINNED_CHARTS, RULES, canChange, missingRoleError } from "../lib/resources.js";
import { hasRole } from "../lib/session.js";
import { button, card, emptyState, infoDialog, linkButton, notice, pageHeader, row } from "../lib/ui.js";
import { deleteReadings } from "./charts/deletion.js";
import { chooseDates, downloadCsv, pinChart } from "./charts/dialogs.js";
import { renderRecord } from "./charts/record.js";
import { findSources, toSource } from "./charts/sources.js";
import { pickValue } from "./rules/picker.js";
import { openSiteSettings } from "./rules/site.js";

/** @import { Track } from "../lib/history/load.js" */
/** @import { ChartSpec } from "../lib/history/spec.js" */
/** @import { Shown } from "../lib/history/view.js" */
/** @typedef {(fields: ChartSpec) => unknown} Change */

/** A counter starts as bars. A value without a class is taken for one if it has such a unit. */
const COUNTER_UNIT = /^([kMG]?Wh|m³|m3)$/;
/** Tasmota's `Yesterday` and `Period` have such a unit, but do not count up. */
const NO_COUNTER = /yesterday|period/i;
/** The default retention of cleared alarms. */
const ALARMS_KEPT_MS = 60 * DAY_MS;
const MARK_KINDS = [["bad", "alarm", "alarms"], ["warning", "rule firing", "rule firings"],
  ["neutral", "rule cleared", "rules cleared"]];
const HINT = "Drag across a chart to zoom. Keys: + and − zoom, arrows show values, Shift and arrows move.";
const DELETION_HINT = " Double-click a wrong reading, or press Delete there, to delete it.";

/**
 * @param {() => ChartSpec} current The chart can change again before the chips are replaced.
 * @param {Track[]} tracks
 * @param {Change} change
 */
function valueChips(current, tracks, change) {
  const { values = [], consumption = [] } = current();
  return [...values, ...consumption].map((key, index) => {
    const { name = key, style = "line" } = tracks.find(({ colour }) => colour === index) ?? {};
    const isBars = index >= values.length;
    /** @param {"values" | "consumption"} [list] Without it, the value is removed. */
    const moveTo = (list) => () => {
      const others = (/** @type {string[]} */ keys = []) => keys.filter((other) => other !== key);
      const fields = { values: others(current().values), consumption: others(current().consumption) };
      if (list) fields[list].push(key);
      change(fields);
    };
    const toggle = button("", moveTo(isBars ? "values" : "consumption"),
      { icon: "bars", kind: "quiet", small: true, label: `Show the consumption of ${name}` });
    Object.assign(toggle, { ariaPressed: String(isBars), title: "Show a counter's consumption as bars" });
    return h("div", { class: `charts-chip series-${index}` }, h("i"), h("bdi", { class: "truncate", title: key }, name),
      style !== "steps" && toggle,
      button("", moveTo(), { icon: "close", kind: "quiet", small: true, label: `Remove ${name}` }));
  });
}

/** @param {Shown} shown */
function markLegend({ marks, history: { timeZone } }) {
  return MARK_KINDS.map(([tone, singular, plural]) => {
    const ofKind = marks.filter((mark) => mark.tone === tone);
    const title = count(ofKind.length, singular, plural);
    const list = () => infoDialog(title, h("ul", { class: "plain charts-marks", tabindex: 0 },
      ofKind.map(({ time, text }) =>
        h("li", null, text, h("small", { class: "detail" }, periodText(time, time, timeZone))))));
    const element = button(title, list, { kind: "quiet", small: true });
    element.prepend(h("i", { class: `charts-key ${tone}` }));
    return ofKind.length > 0 && element;
  });
}

/**
 * The controls for the range. They are built once, so that a refresh does not close an open list.
 * @param {Change} change
 * @param {() => Shown | undefined} current
 */
function rangeBar(change, current) {
  /** @type {HTMLSelectElement} */
  const range = select("range", [], "",
    { "aria-label": "Time range", onchange: () => change({ range: range.value, from: undefined, to: undefined }) });
  /** @type {HTMLSelectElement} */
  const per = select("per", Object.keys(PERIOD_STEPS).map((name) => [name, `Bars per ${name}`]), "",
    { "aria-label": "Period of a bar", onchange: () => change({ per: per.value }) });
  /** @type {(action: (history: Shown["history"]) => unknown) => () => unknown} */
  const withHistory = (action) => () => {
    const shown = current();
    if (shown) action(shown.history);
  };
  /** @type {(label: string, icon: import("../lib/icons.js").IconName, from: number, to: number) => HTMLElement} */
  const move = (label, icon, from, to) => Object.assign(
    button("", withHistory(({ span }) => change(zoomed(span, from, to, Date.now()))), { icon, label }),
    { title: label });
  const dates = button("Dates", withHistory((history) => chooseDates(history, change)), { icon: "calendar" });
  return {
    element: h("div", { class: "row charts-range" }, range, dates, per, h("div", { class: "charts-moves" },
      move("Earlier", "chevron", -1, 0), move("Zoom out", "minus", -0.5, 1.5),
      move("Zoom in", "plus", 0.25, 0.75), move("Later", "chevron", 1, 2))),
    /** @param {ChartSpec} spec */
    showSpec(spec) {
      const chosen = spec.from ? "" : spec.range ?? DEFAULT_RANGE;
      fill(range, [...new Set([...Object.keys(RANGES), chosen])].map((value) =>
        h("option", { value, selected: value === chosen }, value ? rangeText(value) : "Chosen dates")));
      per.hidden = !spec.consumption?.length;
    },
    /** @param {Shown} shown */
    showResult({ history: { span, timeZone, period } }) {
      dates.lastChild?.replaceWith(periodText(span.start, span.end, timeZone));
      dates.ariaLabel = `Choose dates: ${dates.textContent}`;
      per.value = period;
    },
  };
}

/** @param {AbortSignal} signal */
async function pinnedLinks(signal) {
  /** @type {{charts: (ChartSpec & {name: string})[]}} */
  const { charts } = await get(PINNED_CHARTS, {}, signal);
  return charts.length > 0 && card({ title: "Pinned charts" }, h("ul", { class: "plain charts-pinned" },
    charts.map((spec) => h("li", null, h("a", { href: chartAddress(spec) }, spec.name)))));
}

/** @param {import("../lib/page.js").Page} page */
export async function render(page) {
  if (!hasRole("INVENTORY_READ")) throw missingRoleError(["INVENTORY_READ"]);
  return page.segments[1] === "record" ? renderRecord(page) : renderChart(page);
}

/** @param {import("../lib/page.js").Page} page */
async function renderChart({ root, query, signal }) {
  const parsed = parseAddress(query);
  let { spec } = parsed;
  /** @type {Shown | undefined} */
  let shown;
  const mayDelete = hasRole("MEASUREMENT_ADMIN");
  const view = historyView(signal, { onZoom: change, onPick: mayDelete ? deleteIn : undefined, onShown });
  const bar = rangeBar(change, () => shown);
  const add = button("Add a value", addValue, { icon: "plus" });
  const chips = row(add);
  const legend = row();
  const caption = h("small", { class: "muted" });
  const marks = checkbox("marks", "Mark rules and alarms", spec.marks !== false,
    { onchange: ({ target }) => change({ marks: target.checked ? undefined : false }) });
  const body = card({ class: "charts-card" }, bar.element, view.elements, row(marks, legend), caption);
  const explanation = card({}, emptyState("chart", "Compare any values of any devices",
    "Add a temperature, a switch or an energy meter. You can then bookmark the chart, pin it, or download its data."));
  const intro = h("div", { class: "stack" }, explanation, await pinnedLinks(signal));
  const record = linkButton("Monthly record", recordAddress(spec), { icon: "calendar" });
  const actions = row(
    hasRole("INVENTORY_ADMIN") && button("Pin to Home", () => shown && pinChart(spec, shown.history), { icon: "pin" }),
    record,
    button("Download CSV", () => shown && downloadCsv(shown.history), { icon: "download" }),
    mayDelete && button("Delete readings", () => shown && deleteIn(shown.history.span, shown.history.tracks)));
  const warning = notice("warning", `A chart has up to ${MAX_VALUES} values, each as DEVICE/VALUE, and one range. `,
    `These parts of the address were ignored: ${shorten(parsed.ignored.join(", "), 200)}`);
  warning.hidden = parsed.ignored.length === 0;

  function addValue() {
    const { values = [], consumption = [] } = spec;
    if (values.length + consumption.length >= MAX_VALUES) {
      throw new Error(`A chart has up to ${MAX_VALUES} values. Remove one first.`);
    }
    return pickValue(false, false, ({ device, value }, _, described) => {
      const key = joinKey(device, value);
      if ([...values, ...consumption].includes(key)) return;
      const looksLikeCounter = COUNTER_UNIT.test(described?.unit ?? "") && !NO_COUNTER.test(value);
      const isCounter = described?.class ? described.class === "counter" : looksLikeCounter;
      change(isCounter ? { consumption: [...consumption, key] } : { values: [...values, key] });
    });
  }

  /**
   * @param {import("../lib/history/spec.js").Span} span
   * @param {Track[]} tracks
   */
  function deleteIn(span, tracks) {
    // The names of bars in a chart say "per day", but their readings are the counter's.
    const targets = tracks.map((track) => toSource(track.device, track.reading));
    deleteReadings(targets, span, shown?.history.timeZone, show);
  }

  /** @param {Shown} result */
  function onShown(result) {
    shown = result;
    const { history, notes } = result;
    const isOld = spec.marks !== false && history.span.start < Date.now() - ALARMS_KEPT_MS;
    const setZone = history.timeZone === "UTC" && canChange(RULES) &&
      button("Set the time zone", () => openSiteSettings(show), { small: true });
    bar.showResult(result);
    actions.hidden = history.tracks.length === 0;
    fill(chips, valueChips(() => spec, history.tracks, change), add);
    fill(legend, markLegend(result), setZone);
    fill(caption, captionOf(history), notes.join(" "), isOld && " Alarms that have expired are not marked.",
      h("br"), HINT, mayDelete && DELETION_HINT);
  }

  /** @param {ChartSpec} fields */
  function change(fields) {
    spec = { ...spec, ...fields };
    warning.hidden = true;
    history.pushState(null, "", chartAddress(spec));
    void show();
  }

  function show() {
    const wanted = spec;
    body.hidden = !spec.values?.length && !spec.consumption?.length;
    intro.hidden = !body.hidden;
    add.classList.toggle("primary", body.hidden);
    bar.showSpec(spec);
    record.href = recordAddress(spec);
    return view.show(wanted, (history) => findSources(wanted, history));
  }

  actions.hidden = true;
  fill(chips, valueChips(() => spec, [], change), add);
  fill(root, pageHeader("Charts", { actions }), warning, chips, intro, body);
  await show();
}
