// The cards for open alarms and the disk.

import { SEVERITIES } from "../../lib/devices.js";
import { h } from "../../lib/dom.js";
import { bytes, duration, number, sentenceCase } from "../../lib/format.js";
import { NEARLY_FULL } from "../../lib/resources.js";
import { retentionFacts } from "../../lib/retention.js";
import { card, facts, linkButton, meter } from "../../lib/ui.js";

/** @import { Alarms, Disk } from "./types.js" */

/** `tidegate status` warns if the disk will be full within this time. */
const WARNING_SECONDS = 7 * 86_400;

/** @param {Alarms} alarms */
export function alarmsCard(alarms) {
  const countOf = (/** @type {string} */ severity) => alarms[/** @type {keyof Alarms} */ (severity.toLowerCase())];
  const largest = Math.max(...Object.keys(SEVERITIES).map(countOf));
  const actions = largest > 0 && linkButton("Show the alarms", "#/alarms", { small: true, kind: "quiet" });
  return card({ title: "Open alarms", actions },
    h("div", { class: "overview-alarms" }, Object.entries(SEVERITIES).map(([severity, tone]) => [
      h("span", { class: "muted" }, sentenceCase(severity)),
      meter(countOf(severity) / (largest || 1), tone),
      h("strong", null, number(countOf(severity))),
    ])));
}

/** @param {Disk} disk */
export function diskCard(disk) {
  const { usedBytes, capacityBytes, availableBytes, fullInSeconds, hasForecast, whenFull } = disk;
  const used = usedBytes / Math.max(capacityBytes, 1);
  const refuses = whenFull === "refuse";
  const isUrgent = refuses && (used >= NEARLY_FULL || (fullInSeconds ?? Infinity) <= WARNING_SECONDS);
  const forecast = fullInSeconds === null ? "Not filling up" : `Full in about ${duration(fullInSeconds)}`;
  return card({ title: "Disk" },
    h("p", { class: "muted" },
      h("strong", { class: "overview-figure" }, bytes(usedBytes)), ` of ${bytes(capacityBytes)} used`),
    meter(used, isUrgent ? "warning" : "info"),
    facts([
      ...retentionFacts(disk.retention),
      ["Forecast", refuses && (hasForecast ? forecast : "Needs 6 hours of uptime")],
      ["Free on the disk", availableBytes !== null && bytes(availableBytes)],
      ["When full", refuses ? "Refuses new data" : "Deletes the oldest data"],
    ]));
}
