// Describes an input's state in a few words.

import { badge } from "../../lib/ui.js";

/** How long `tidegate status` also reports a dropped message. */
const RECENT_MS = 15 * 60_000;

/** Secrets that the gateway has generated, by input. Each waits in memory until the input's page has shown it. */
export const newSecrets = /** @type {Map<string, string>} */ (new Map());

/** @param {any} status */
export function droppedMessages({ dropped }) {
  return dropped.fault + dropped.quota + dropped.discarded;
}

/**
 * The most severe problem of an input, if it has any.
 * @param {any} status
 * @returns {{state: string, tone: "bad" | "warning", reason?: string} | undefined}
 */
export function problemOf({ storeError, connectionError, heldMessages, lastFault, dropped, refused }) {
  if (storeError) return { state: "Cannot store", tone: "bad", reason: storeError };
  if (connectionError) return { state: "Not connected", tone: "bad", reason: connectionError };
  if (heldMessages > 0) return { state: "Holding messages", tone: "warning", reason: lastFault?.reason };
  if (dropped.fault > 0 && Date.now() - Date.parse(lastFault?.time) < RECENT_MS) {
    return { state: "Dropping messages", tone: "warning", reason: lastFault.reason };
  }
  return dropped.quota + refused > 0 ? { state: "Has been full", tone: "warning" } : undefined;
}

/** @param {any} status */
export function stateBadge(status) {
  const problem = problemOf(status);
  if (problem) return badge(problem.state, problem.tone);
  return status.received + status.decoded > 0 ? badge("Active", "good") : badge("No messages yet");
}
