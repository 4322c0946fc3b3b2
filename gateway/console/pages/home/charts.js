// The pinned charts.

import { get, path, request } from "../../lib/api.js";
import { periodText } from "../../lib/chart/time.js";
import { fill, h } from "../../lib/dom.js";
import { DEFAULT_RANGE, chartAddress, rangeText } from "../../lib/history/spec.js";
import { historyView } from "../../lib/history/view.js";
import { every } from "../../lib/live.js";
import { navigate } from "../../lib/page.js";
import { PINNED_CHARTS } from "../../lib/resources.js";
import { hasRole } from "../../lib/session.js";
import { button, card, confirmAction } from "../../lib/ui.js";
import { findSources } from "../charts/sources.js";

/** @typedef {import("../../lib/history/spec.js").ChartSpec & {name: string}} PinnedChart */

const REFRESH_MS = 30_000;

/**
 * @param {PinnedChart} spec
 * @param {AbortSignal} signal
 * @param {() => Promise<void>} refresh
 */
function chartCard(spec, signal, refresh) {
  const { name, from, range = DEFAULT_RANGE } = spec;
  const period = h("small", { class: "muted" });
  const caption = h("small", { class: "muted chart-problems" });
  const view = historyView(signal, {
    onZoom: (dates) => navigate(chartAddress({ ...spec, ...dates })),
    onShown({ history: { span, timeZone }, notes }) {
      fill(period, from ? periodText(span.start, span.end, timeZone) : rangeText(range), timeZone && `, ${timeZone}`);
      caption.textContent = notes.join(" ");
    },
  });
  void view.show(spec, (history) => findSources(spec, history));

  async function unpin() {
    if (!(await confirmAction(`Unpin ${name}?`, "The chart leaves Home for all users.", "Unpin"))) return;
    await request("DELETE", PINNED_CHARTS + path`/${name}`);
    await refresh();
  }

  // On a phone, an open chart would push the switches off the first screen.
  /** @type {HTMLElement} */
  const unfold = button("", () => (unfold.ariaExpanded = String(unfold.ariaExpanded !== "true")),
    { icon: "chevron", kind: "quiet", label: `Show ${name}` });
  unfold.ariaExpanded = "false";
  const actions = [period, unfold,
    hasRole("INVENTORY_ADMIN") && button("", unpin, { icon: "close", kind: "quiet", label: `Unpin ${name}` })];
  return card({ title: h("a", { href: chartAddress(spec) }, name), actions }, view.elements, caption);
}

/** @param {AbortSignal} signal */
export async function pinnedCharts(signal) {
  const element = h("div", { class: "home-charts" });
  let shownJson = "";
  let shownCards = new AbortController();

  async function refresh() {
    /** @type {{charts: PinnedChart[]}} */
    const { charts } = await get(PINNED_CHARTS, {}, signal);
    if (JSON.stringify(charts) === shownJson) return;
    shownJson = JSON.stringify(charts);
    shownCards.abort();
    shownCards = new AbortController();
    element.hidden = charts.length === 0;
    fill(element, charts.map((spec) => chartCard(spec, AbortSignal.any([signal, shownCards.signal]), refresh)));
  }

  await refresh();
  every(REFRESH_MS, signal, refresh);
  return element;
}
