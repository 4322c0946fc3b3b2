// Shows the losses that nobody has acknowledged, and acknowledges them.

import { get, request } from "./api.js";
import { fill, h, isolate } from "./dom.js";
import { count, dateTime, number } from "./format.js";
import { STATISTICS_ROLES } from "./resources.js";
import { currentLogin, hasRole } from "./session.js";
import { badge, button, infoDialog, muted, notice, row, toast } from "./ui.js";

/**
 * @typedef {object} LostMessages
 * @property {string} tenant
 * @property {"consumer" | "output" | "queue" | "bridge" | "session" | "others"} kind
 * @property {string} [name]
 * @property {string} [queue]
 * @property {string} cause
 * @property {number} count
 * @property {string} from
 * @property {string} to
 */
/** @typedef {{id: string, about: string, mayAcknowledge: boolean, messages?: LostMessages}} Loss */

const LOSSES = "/tidegate/v1/losses";
/** Keeps the URL of a request short. */
const IDS_PER_REQUEST = 50;
const RECEIVERS = {
  consumer: "The consumer",
  output: "The output",
  queue: "The queue",
  bridge: "The bridge",
  session: "An MQTT client",
  others: "Further receivers",
};

/**
 * The result is empty if the user may read no losses.
 * @param {AbortSignal} [signal]
 * @returns {Promise<Loss[]>}
 */
export async function getLosses(signal) {
  const mayRead = hasRole(...STATISTICS_ROLES, "NOTIFICATION_2_ADMIN", "TIDEGATE_MQTT_ADMIN");
  return mayRead ? (await get(LOSSES, {}, signal)).losses : [];
}

/**
 * Selects the losses of one of the user's queues.
 * @param {Loss[]} losses
 * @param {string} queue
 * @param {string} [consumer] Leaves out what only other consumers have lost.
 */
export function lossesOf(losses, queue, consumer) {
  return losses.filter(({ messages }) => messages?.queue === queue && messages.tenant === currentLogin()?.tenant &&
    (consumer === undefined || messages.kind !== "consumer" || messages.name === consumer));
}

/** @param {Loss[]} losses */
export function lostBadge(losses) {
  const total = losses.reduce((sum, { messages }) => sum + (messages?.count ?? 0), 0);
  return total > 0 && badge(`${number(total)} lost`, "bad");
}

/** @param {LostMessages} messages */
function describe({ tenant, kind, name, queue, cause, count: lost, from, to }) {
  const period = dateTime(from) === dateTime(to) ? `on ${dateTime(to)}` : `from ${dateTime(from)} to ${dateTime(to)}`;
  return [
    h("strong", null, RECEIVERS[kind], name && [" ", isolate(name)], kind === "consumer" && ` of ${queue}`,
      tenant !== currentLogin()?.tenant && ` of the tenant ${tenant}`, ` lost ${count(lost, "message")}`),
    ` ${period}, because ${cause}.`,
  ];
}

/**
 * The IDs name the losses as they were shown, so whatever has been lost since stays a problem.
 * @param {Loss[]} losses
 */
async function acknowledge(losses) {
  for (let start = 0; start < losses.length; start += IDS_PER_REQUEST) {
    const id = losses.slice(start, start + IDS_PER_REQUEST).map((loss) => loss.id).join(",");
    await request("DELETE", LOSSES, { query: { id } });
  }
  toast(`Acknowledged ${count(losses.length, "loss", "losses")}.`);
}

/**
 * @param {Loss[]} losses
 * @param {() => unknown} onChange
 */
export function lossNotices(losses, onChange) {
  const acknowledgeButton = (/** @type {string} */ text, /** @type {Loss[]} */ some) =>
    row(button(text, () => acknowledge(some).then(onChange), { small: true }));
  const allowed = losses.filter(({ mayAcknowledge }) => mayAcknowledge);
  return [
    ...losses.map((loss) => notice("bad", h("p", null, loss.messages ? describe(loss.messages) : loss.about),
      loss.mayAcknowledge && acknowledgeButton("Acknowledge", [loss]))),
    allowed.length > 1 && acknowledgeButton("Acknowledge all", allowed),
  ];
}

/** Opens a dialog with all losses. */
export async function showLosses() {
  const list = h("div", { class: "stack" });

  async function refresh() {
    const losses = await getLosses();
    const explanation = losses.length > 0 ? "A loss stays a problem until somebody acknowledges it."
      : "All losses are acknowledged.";
    fill(list, muted(explanation), lossNotices(losses, refresh));
  }

  await refresh();
  infoDialog("Losses", list);
}
