// Describes an input's state in a few words.

import { badge, notice } from "../../lib/ui.js";

/** How long `tidegate status` also reports a dropped message. */
const RECENT_MS = 15 * 60_000;

/** The responses to saving, by input. They can have a generated secret, which the input's page shows once. */
export const justSaved = /** @type {Map<string, any>} */ (new Map());

/** @param {any} status */
export function droppedMessages({ dropped }) {
  return dropped.fault + dropped.quota + dropped.discarded + (dropped.disabled ?? 0) + (dropped.decoder ?? 0);
}

/** @param {any} status */
export function awaitsTrust({ driver }) {
  return driver?.peer?.trusted === false;
}

/**
 * The most severe problem of an input, if it has any.
 * @param {any} status
 * @returns {{state: string, tone: "bad" | "warning", reason?: string} | undefined}
 */
export function problemOf(status) {
  const { storeError, connectionError, heldMessages, setAsideMessages = 0, lastFault, dropped, refused } = status;
  const hasRecentFault = Date.now() - Date.parse(lastFault?.time) < RECENT_MS;
  if (storeError) return { state: "Cannot store", tone: "bad", reason: storeError };
  if (awaitsTrust(status)) {
    if (status.driver.peer.changed) return { state: "Certificate changed", tone: "bad" };
    return { state: "Untrusted", tone: "warning" };
  }
  if (connectionError) return { state: "Not connected", tone: "bad", reason: connectionError };
  if (status.problems?.length) return { state: "Has problems", tone: "warning", reason: status.problems[0] };
  if (status.discovery?.waiting) return { state: "Needs approval", tone: "warning" };
  if (status.behindSeconds) return { state: "Behind", tone: "warning" };
  if (heldMessages > setAsideMessages) return { state: "Holding messages", tone: "warning", reason: lastFault?.reason };
  if (setAsideMessages > 0 && hasRecentFault) {
    return { state: "Setting messages aside", tone: "warning", reason: lastFault.reason };
  }
  if (dropped.fault > 0 && hasRecentFault) {
    return { state: "Dropping messages", tone: "warning", reason: lastFault.reason };
  }
  return dropped.quota + refused > 0 ? { state: "Has been full", tone: "warning" } : undefined;
}

/** @param {any} input */
export function stateBadge({ enabled, status }) {
  if (!enabled) return badge("Disabled");
  const problem = problemOf(status);
  if (problem) return badge(problem.state, problem.tone);
  return status.received + status.decoded > 0 ? badge("Active", "good") : badge("No messages yet");
}

/** @param {any} canary */
export function canaryNotice(canary) {
  return canary?.plugin &&
    notice("warning", "This input runs a canary. Saving ends it, and keeps the current decoder.");
}
