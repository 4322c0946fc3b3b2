// The cards for open alarms and for the disk.

import { h, svg } from "../../lib/dom.js";
import { bytes, duration, number } from "../../lib/format.js";
import { card, facts, linkButton } from "../../lib/ui.js";

/** @import { Alarms, Disk } from "./types.js" */

/** The thresholds at which the status reports a problem. */
const [NEARLY_FULL, WARNING_SECONDS] = [0.8, 7 * 86_400];

/**
 * @param {number} fraction
 * @param {string} tone
 */
function bar(fraction, tone) {
  const percent = fraction > 0 ? Math.min(Math.max(fraction * 100, 1.5), 100) : 0;
  return svg("svg", { class: `overview-bar ${tone}`, "aria-hidden": "true" },
    svg("rect", { width: `${percent}%`, height: "100%", rx: 4 }));
}

/** @param {Alarms} alarms */
export function alarmsCard({ critical, major, minor, warning }) {
  /** @type {[string, number, string][]} */
  const rows =
    [["Critical", critical, "bad"], ["Major", major, "bad"], ["Minor", minor, "warning"], ["Warning", warning, "info"]];
  const largest = Math.max(critical, major, minor, warning);
  const actions = largest > 0 && linkButton("Show the alarms", "#/alarms", { small: true, kind: "quiet" });
  return card({ title: "Open alarms", actions },
    h("div", { class: "overview-alarms" }, rows.map(([name, open, tone]) =>
      [h("span", { class: "muted" }, name), bar(open / (largest || 1), tone), h("strong", null, number(open))])));
}

/** @param {Disk} disk */
export function diskCard({ usedBytes, capacityBytes, availableBytes, fullInSeconds, hasForecast, whenFull }) {
  const used = usedBytes / Math.max(capacityBytes, 1);
  const refuses = whenFull === "refuse";
  const isUrgent = refuses && (used >= NEARLY_FULL || (fullInSeconds ?? Infinity) <= WARNING_SECONDS);
  const forecast = fullInSeconds === null ? "Not filling up" : `Full in about ${duration(fullInSeconds)}`;
  return card({ title: "Disk" },
    h("p", { class: "muted" },
      h("strong", { class: "overview-figure" }, bytes(usedBytes)), ` of ${bytes(capacityBytes)} used`),
    bar(used, isUrgent ? "warning" : "info"),
    facts([
      ["Forecast", refuses && (hasForecast ? forecast : "Needs 6 hours of history")],
      ["Free on the disk", availableBytes !== null && bytes(availableBytes)],
      ["When full", refuses ? "Refuses new data" : "Deletes the oldest data"],
    ]));
}
