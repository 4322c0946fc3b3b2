// What rules and pending commands want a device's values to be, and whether the device has them.

import { path } from "../../lib/api.js";
import { h, isolate } from "../../lib/dom.js";
import { capitalize, shorten } from "../../lib/format.js";
import { link } from "../../lib/links.js";
import { patch } from "../../lib/patch.js";
import { ruleLabel } from "../../lib/rules.js";
import { badge, card, facts, timeAgo } from "../../lib/ui.js";
import { describedValue, valueText } from "../../lib/values.js";

const MAX_VALUE_CHARS = 40;

/**
 * @param {any} desired
 * @param {import("../../lib/values.js").Value} described
 */
function describe({ value, by, since, differsSince, safe, pending, reason }, described) {
  const author = by.rule ? ["the rule ", link(path`#/rules/${by.rule}`, null, ruleLabel(by.rule))]
    : isolate(by.user ?? by.uplink);
  const difference = pending ? badge("Still trying", reason ? "bad" : "info") : badge("Manual change", "warning");
  return [
    h("div", { class: "row" },
      h("strong", null, shorten(valueText(value, described), MAX_VALUE_CHARS)),
      safe && badge("Safe state"),
      differsSince ? difference : badge("Reached", "good")),
    h("small", { class: "detail" }, "Requested by ", author, ", ", timeAgo(since), ".",
      differsSince && [" The difference began ", timeAgo(differsSince), "."]),
    reason && h("small", { class: "detail" }, capitalize(reason)),
  ];
}

export function desiredCard() {
  const list = h("div");
  const element = Object.assign(card({ title: "Desired values", class: "devices-desired" }, list), { hidden: true });
  return {
    element,
    /** @param {any} device */
    update(device) {
      // While the rules are busy, their values are missing. That does not mean that they have ended.
      if (device.desiredIncomplete) return;
      const entries = Object.entries(device.desired ?? {});
      element.hidden = entries.length === 0;
      patch(list, facts(entries.map(([name, desired]) => {
        const described = describedValue(device, name);
        return [described.label, describe(desired, described)];
      })));
    },
  };
}
