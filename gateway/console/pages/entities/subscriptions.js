// NGSI-LD subscriptions and their delivery statistics.

import { get, path, request } from "../../lib/api.js";
import { deleteButton } from "../../lib/delete-button.js";
import { fill, h } from "../../lib/dom.js";
import { ago, dateTime, duration, number } from "../../lib/format.js";
import { REFRESH_MS, every } from "../../lib/live.js";
import { navigate } from "../../lib/page.js";
import { stepsOf } from "../../lib/plugins.js";
import { pluginCards } from "../../lib/queues.js";
import { hasRole } from "../../lib/session.js";
import { pagedTable } from "../../lib/table.js";
import {
  badge, button, card, code, codeBlock, disclosure, emptyState, facts, notice, pageHeader, stat, timeAgo, toast,
} from "../../lib/ui.js";
import { NGSI, loadPage, sectionHeader, shortName } from "./common.js";

/** @import { Page } from "../../lib/page.js" */

const LIST = "#/entities/subscriptions";
/** Held messages can be the data of any device. */
const HELD_MESSAGE_ROLES = ["NOTIFICATION_2_ADMIN", "MEASUREMENT_READ", "EVENT_READ", "ALARM_READ"];

const targetOf = (/** @type {string} */ id) => NGSI + path`/subscriptions/${id}`;
const nameOf = (/** @type {any} */ { id, subscriptionName }) => subscriptionName?.trim() || id;

/** @param {any} subscription */
function stateBadge({ status, notification }) {
  if (status !== "active") return status === "paused" ? badge("Paused", "warning") : badge("Expired");
  return notification.status === "failed" ? badge("Failing", "bad") : badge("Active", "good");
}

/**
 * The endpoint without its login and query, which can be secret.
 * @param {any} subscription
 */
function endpointOf({ notification }) {
  return code(notification.endpoint.uri.replace(/\/\/[^/]*@/, "//").split("?")[0]);
}

/** @param {any} subscription */
function selectionOf({ entities }) {
  const describe = (/** @type {any} */ { type, id, idPattern }) =>
    shortName([type].flat().join()) + (id || idPattern ? ` (${id ?? idPattern})` : "");
  return entities?.map(describe).join(", ") ?? "All entities";
}

/**
 * @param {any} subscription
 * @param {() => unknown} refresh
 * @param {() => unknown} onDeleted
 * @param {boolean} small
 */
function actionButtons(subscription, refresh, onDeleted, small) {
  const { id, status } = subscription;
  async function toggle() {
    await request("PATCH", targetOf(id), { json: { isActive: status === "paused" } });
    toast(status === "paused" ? "Resumed." : "Paused. Changes during the pause create no notifications.");
    await refresh();
  }
  const remove = deleteButton({
    what: `the subscription ${nameOf(subscription)}`,
    consequence: "Its waiting notifications are deleted.",
    target: targetOf(id),
    onDeleted,
    inRow: small,
  });
  return hasRole("INVENTORY_ADMIN") && [
    status !== "expired" && button(status === "paused" ? "Resume" : "Pause", toggle, { small }),
    remove,
  ];
}

/** @param {Page} page */
export async function renderSubscriptions({ root, signal }) {
  /** @type {() => Promise<void>} */
  const refresh = () => list.refresh();
  const list = pagedTable({
    columns: [
      { title: "Subscription", cell: (subscription) => [
        h("a", { href: LIST + path`/${subscription.id}` }, nameOf(subscription)),
        h("small", { class: "detail" }, selectionOf(subscription)),
      ] },
      { title: "Endpoint", cell: endpointOf },
      { title: "State", cell: stateBadge },
      { title: "Attempts", kind: "number", cell: ({ notification }) => number(notification.timesSent ?? 0) },
      { title: "Failed", kind: "number", cell: ({ notification }) => number(notification.timesFailed ?? 0) },
      { title: "Last failure", cell: ({ notification }) => timeAgo(notification.lastFailure) },
      hasRole("INVENTORY_ADMIN") && { title: "Actions", kind: "actions", cell: (subscription) =>
        actionButtons(subscription, refresh, refresh, true) },
    ],
    load: (page) => loadPage("subscriptions", {}, page, signal),
    empty: () => emptyState("output", "No NGSI-LD subscriptions", ["Clients create them at ",
      code(`${NGSI}/subscriptions`), ", to be notified over HTTP or MQTT when entities change."]),
  });
  await refresh();
  fill(root, sectionHeader(LIST), card({}, list.element));
  every(REFRESH_MS, signal, refresh);
}

/**
 * @param {Page} page
 * @param {string} id
 */
export async function renderSubscription({ root, signal, reload }, id) {
  const [state, stats] = [h("span"), h("div", { class: "stats" })];
  const failure = notice("bad", "The last notification failed. The gateway's log has the cause: search it for ",
    code(id), ".");

  async function refresh() {
    const subscription = await get(targetOf(id), {}, signal);
    const { status, timesSent = 0, timesFailed = 0, lastSuccess, lastFailure } = subscription.notification;
    const timeStat = (/** @type {string} */ label, /** @type {string} */ time) =>
      stat(label, time ? ago(time) : "Never", { detail: time && dateTime(time) });
    failure.hidden = status !== "failed";
    fill(state, stateBadge(subscription));
    fill(stats,
      stat("Attempts", number(timesSent)),
      stat("Failed", number(timesFailed), { tone: status === "failed" ? "bad" : "neutral" }),
      timeStat("Last success", lastSuccess),
      timeStat("Last failure", lastFailure));
    return subscription;
  }

  const subscription = await refresh();
  const { watchedAttributes, q, throttling, timeInterval, expiresAt, description } = subscription;
  const actions = actionButtons(subscription, reload, () => navigate(LIST), false);
  const showsPlugins = stepsOf(subscription).length > 0 && HELD_MESSAGE_ROLES.every((role) => hasRole(role));
  const plugins = showsPlugins ? await pluginCards({ id }, signal, { hasWorkbench: false }) : undefined;
  fill(root,
    pageHeader(nameOf(subscription), { parent: ["NGSI-LD subscriptions", LIST], status: state, description, actions }),
    failure,
    stats,
    plugins?.held,
    card({ title: "Settings" },
      facts([
        ["ID", code(id)],
        ["Entities", selectionOf(subscription)],
        ["Watched attributes", watchedAttributes?.map(shortName).join(", ")],
        ["Condition", q && code(q)],
        ["Endpoint", endpointOf(subscription)],
        ["Format", subscription.notification.format],
        ["Throttling", throttling && `${number(throttling)} s`],
        ["Interval", timeInterval && duration(timeInterval)],
        ["Expires", expiresAt && dateTime(expiresAt)],
      ]),
      disclosure("JSON", () => codeBlock(subscription))),
    plugins?.usage);
  every(REFRESH_MS, signal, refresh);
}
