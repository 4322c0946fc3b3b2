// The cards for open alarms and for the disk.

import { h } from "../../lib/dom.js";
import { bytes, duration, number } from "../../lib/format.js";
import { NEARLY_FULL } from "../../lib/resources.js";
import { card, facts, linkButton, meter } from "../../lib/ui.js";

/** @import { Alarms, Disk } from "./types.js" */

/** `tidegate status` warns if the disk will be full within this time. */
const WARNING_SECONDS = 7 * 86_400;

/** @param {Alarms} alarms */
export function alarmsCard({ critical, major, minor, warning }) {
  /** @type {[string, number, import("../../lib/ui.js").Tone][]} */
  const rows =
    [["Critical", critical, "bad"], ["Major", major, "bad"], ["Minor", minor, "warning"], ["Warning", warning, "info"]];
  const largest = Math.max(critical, major, minor, warning);
  const actions = largest > 0 && linkButton("Show the alarms", "#/alarms", { small: true, kind: "quiet" });
  return card({ title: "Open alarms", actions },
    h("div", { class: "overview-alarms" }, rows.map(([name, open, tone]) =>
      [h("span", { class: "muted" }, name), meter(open / (largest || 1), tone), h("strong", null, number(open))])));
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
    meter(used, isUrgent ? "warning" : "info"),
    facts([
      ["Forecast", refuses && (hasForecast ? forecast : "Needs 6 hours of history")],
      ["Free on the disk", availableBytes !== null && bytes(availableBytes)],
      ["When full", refuses ? "Refuses new data" : "Deletes the oldest data"],
    ]));
}
