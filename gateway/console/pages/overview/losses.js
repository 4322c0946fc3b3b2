// Lists the messages that are held, or were dropped or refused.

import { path } from "../../lib/api.js";
import { h, isolate } from "../../lib/dom.js";
import { number, rate, sentenceCase } from "../../lib/format.js";
import { link } from "../../lib/links.js";
import { badge, card, emptyState } from "../../lib/ui.js";

/** @import { List, Loss } from "./types.js" */

/**
 * Where an origin is shown, and what its reasons mean.
 * @type {Record<string, {title: string, address?: (loss: Loss) => string, reasons: Record<string, string>}>}
 */
const ORIGINS = {
  input: {
    title: "Input",
    address: ({ name = "" }) => path`#/inputs/${name}`,
    reasons: {
      fault: "Decoding failed",
      quota: "The input was full",
      discarded: "Discarded by a user",
      disabled: "The input was disabled",
      decoder: "Left out by the decoder",
    },
  },
  topic: {
    title: "Queue",
    address: ({ name = "" }) => path`#/topics/persistent/${name}`,
    reasons: {
      plugin_fault: "A plugin is failing",
      dead_letter: "Dead letters: a consumer could not process them",
      dead_letters_full: "A consumer's list of dead letters was full",
    },
  },
  output: {
    title: "Output",
    address: ({ id = "" }) => path`#/outputs/${id}`,
    reasons: {
      dead_letter: "Dead letters: the endpoint refused them",
      dead_letters_full: "The list of dead letters was full",
      skipped: "The output's format cannot express them",
    },
  },
  sessions: {
    title: "MQTT sessions",
    address: () => "#/explorer/clients",
    reasons: {
      queue_full: "A session's queue was full",
      all_queues_full: "All queues together were too large",
      memory_full: "The broker's memory was full",
      queue_age: "They waited too long",
      message_expired: "Their expiry interval passed",
      session_ended: "The session ended",
      forbidden: "The user lost the permission",
      disconnected: "A bridge was disconnected",
    },
  },
  publications: {
    title: "MQTT publications",
    reasons: {
      invalid_row: "Invalid SmartREST row",
      invalid_json: "Invalid JSON",
      unknown_topic: "Invalid or reserved topic",
      forbidden: "The client lacks the permission",
      topic_full: "A queue was full",
      latest_full: "No space for more retained values",
    },
  },
  consumers: {
    title: "Queues",
    address: () => "#/topics",
    reasons: {
      expired: "Their time to live ended",
      evicted: "Evicted from a full queue",
      parked: "The consumer was too far behind",
      full: "The queue was full",
      lag: "A non-persistent queue was full",
      plugin_fault: "A plugin failed",
      discarded: "Discarded by a user",
      rejected: "Rejected by the consumer of a non-persistent queue",
      slow_client: "The client read too slowly",
      stalled_client: "The client stopped reading",
    },
  },
  requests: {
    title: "Requests",
    reasons: {
      quota: "A queue was full",
      frame: "Too large",
      fan_out: "They matched too many subscriptions",
      ancestors: "The device has too many ancestors",
      full: "The store was full",
      unwritable: "The disk was not writable",
      locked: "Another program locked the database",
      failed: "A database error",
    },
  },
  store: { title: "Store", reasons: { evicted: "Old measurements and events, deleted to free space" } },
};

/** @param {Loss} loss */
function lossItem(loss) {
  const { title, address, reasons } = ORIGINS[loss.origin];
  const reason = reasons[loss.reason] ?? sentenceCase(loss.reason);
  const isGrowing = (loss.rate ?? 0) > 0;
  return h("li", { "data-key": `${loss.origin} ${loss.id ?? loss.name} ${loss.kind} ${loss.reason}` },
    h("div", null,
      link(address?.(loss) ?? "", null, title, " ", loss.name && isolate(loss.name)),
      h("small", null, reason, isGrowing && `; now ${rate(loss.rate)}`)),
    badge(`${number(loss.count)} ${loss.kind}`, loss.kind === "held" ? "warning" : isGrowing ? "bad" : "neutral"));
}

/**
 * @param {List<Loss>} losses
 * @param {boolean} isComplete Whether the user's roles show all losses.
 */
export function lossesCard({ total, items }, isComplete) {
  return card({ title: "Held and dropped" },
    total === 0
      ? emptyState("check", "Nothing held or dropped",
        isComplete ? "Since the gateway started." : "As far as your roles can see.")
      : h("ul", { class: "plain overview-losses", tabindex: items.length > 4 && 0 }, items.map(lossItem)),
    total > items.length && h("small", { class: "muted" }, `and ${number(total - items.length)} more`));
}
