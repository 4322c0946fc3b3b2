// Shows and edits the settings of a persistent topic.

import { get, request } from "../../lib/api.js";
import { ON_FULL } from "../../lib/consumers.js";
import { h } from "../../lib/dom.js";
import { field, formDialog, input, select } from "../../lib/form.js";
import { MIB, bytes, duration } from "../../lib/format.js";
import { topicPath } from "../../lib/resources.js";
import { hasRole } from "../../lib/session.js";
import { button, card, facts, toast } from "../../lib/ui.js";

/** @import { Page } from "../../lib/page.js" */

const HOUR = 3600;

/**
 * @param {any} topic
 * @param {Page} page
 */
async function edit(topic, page) {
  const target = `/tidegate/v1${topicPath(topic)}`;
  const read = async () => (await get(target, {}, page.signal)).settings;
  const settings = await read();
  const amount = (/** @type {string} */ name, /** @type {number} */ unit) =>
    input(name, settings[name] && settings[name] / unit,
      { type: "number", min: 0, step: "any", placeholder: "Default" });
  const scaled = (/** @type {string} */ text, /** @type {number} */ unit) =>
    text === "" ? null : Math.round(Number(text) * unit);
  formDialog("Topic settings", {
    submitText: "Save",
    draftName: `topic:${topic.name}`,
    original: { opened: settings, read },
    async submit({ quotaBytes, ttlSeconds, onFull, gapMessages }, close) {
      const json = {
        quotaBytes: scaled(quotaBytes, MIB),
        ttlSeconds: scaled(ttlSeconds, HOUR),
        onFull: onFull || null,
        gapMessages: JSON.parse(gapMessages || "null"),
      };
      await request("PUT", target, { json });
      close();
      toast("Saved the settings.");
      await page.reload();
    },
  },
  h("div", { class: "fields" },
    field("Quota in MiB", amount("quotaBytes", MIB), "Size it for the longest outage."),
    field("Time to live in hours", amount("ttlSeconds", HOUR), "Older messages are deleted, even if they still wait.")),
  field("When full", select("onFull", [["", "Default"], ...Object.entries(ON_FULL)], settings.onFull)),
  field("Gap messages",
    select("gapMessages", [["", "Default"], ["true", "On"], ["false", "Off"]], `${settings.gapMessages}`),
    "A gap message tells a consumer how many messages it has lost."));
}

/**
 * @param {any} topic
 * @param {Page} page
 */
export function settingsCard(topic, page) {
  const { policy } = topic;
  const actions = hasRole("TIDEGATE_OPERATOR") && button("Edit settings", () => edit(topic, page), { small: true });
  return card({ title: "Settings", actions }, facts([
    ["Quota", bytes(policy.quotaBytes)],
    ["Time to live", duration(policy.ttlSeconds)],
    ["When full", ON_FULL[policy.onFull]],
    ["Gap messages", policy.gapMessages ? "On: consumers learn how many messages they have lost"
      : "Off, unless a subscription turns them on"],
  ]));
}
