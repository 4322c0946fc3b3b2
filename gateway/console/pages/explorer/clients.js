// The broker's connected clients and persistent sessions.

import { get, path, request } from "../../lib/api.js";
import { h, isolate } from "../../lib/dom.js";
import { ago, bytes, count, number } from "../../lib/format.js";
import { every } from "../../lib/live.js";
import { pageFrom, pageQuery, pagedTable } from "../../lib/table.js";
import { badge, button, card, confirmAction, emptyState, timeAgo, toast } from "../../lib/ui.js";

/** @import { Column } from "../../lib/table.js" */

const REFRESH_MS = 3000;
const SHOWN_FILTERS = 3;

/** @type {Column<any>[]} */
const IDENTITY = [
  { title: "Client", cell: ({ clientId }) => h("strong", null, clientId) },
  { title: "User", cell: ({ user }) => isolate(user) },
];

/** @param {any} session */
function filtersCell({ filters, subscriptions }) {
  const shown = /** @type {string[]} */ (filters).slice(0, SHOWN_FILTERS);
  const rest = subscriptions - shown.length;
  return [
    shown.map((filter) => h("div", { class: "mono" }, filter)),
    (rest > 0 || subscriptions === 0) && h("span", { class: "muted" }, rest > 0 ? `and ${number(rest)} more` : "None"),
  ];
}

/** @param {any} session */
function stateCell({ connected, expiresAt }) {
  if (connected) return badge("Connected", "good");
  return [badge("Offline"), expiresAt && h("div", null, h("small", { class: "muted" }, `Expires ${ago(expiresAt)}`))];
}

/** @param {AbortSignal} signal */
export async function clientCards(signal) {
  const loader = (/** @type {string} */ list) => async (/** @type {number} */ page) =>
    pageFrom(await get(`/tidegate/v1/mqtt/${list}`, pageQuery(page), signal), list);
  const refresh = () => Promise.all([clients.refresh(), sessions.refresh()]);

  /** @param {any} client */
  async function disconnect({ clientId, user }) {
    const consequence = ["The broker publishes the will of ", isolate(clientId), ". The client can connect again."];
    if (!(await confirmAction("Disconnect this client?", consequence, "Disconnect"))) return;
    await request("DELETE", path`/tidegate/v1/mqtt/clients/${clientId}`, { query: { user } });
    toast(["Disconnected ", isolate(clientId), "."]);
    await refresh();
  }

  /** @param {any} session */
  async function remove({ clientId, user, queued, inFlight }) {
    const waiting = count(queued + inFlight, "waiting message");
    const consequence = [isolate(clientId), ` loses its subscriptions and ${waiting}, and is disconnected.`];
    if (!(await confirmAction("Delete this session?", consequence, "Delete"))) return;
    await request("DELETE", path`/tidegate/v1/mqtt/sessions/${clientId}`, { query: { user } });
    toast(["Deleted the session of ", isolate(clientId), "."]);
    await refresh();
  }

  /**
   * @param {string} text
   * @param {(row: any) => unknown} action
   * @returns {Column<any>}
   */
  const actionColumn = (text, action) => ({
    title: "Actions",
    kind: "actions",
    cell: (row) => button(text, () => action(row), { small: true, kind: "danger", label: `${text} ${row.clientId}` }),
  });

  const clients = pagedTable({
    columns: [
      ...IDENTITY,
      { title: "Address", cell: ({ address }) => h("span", { class: "mono" }, address) },
      { title: "Protocol", cell: ({ protocol }) => `MQTT ${protocol}` },
      { title: "Connected", cell: ({ connectedSince }) => timeAgo(connectedSince) },
      { title: "Subscriptions", kind: "number", cell: ({ subscriptions }) => number(subscriptions) },
      { title: "Waiting", kind: "number", cell: ({ queued, inFlight }) => number(queued + inFlight) },
      actionColumn("Disconnect", disconnect),
    ],
    load: loader("clients"),
    empty: () => emptyState("device", "No client is connected",
      "Clients that log in to the MQTT listener with a user and password appear here."),
  });
  const sessions = pagedTable({
    columns: [
      ...IDENTITY,
      { title: "State", cell: stateCell },
      { title: "Subscriptions", cell: filtersCell },
      {
        title: "Waiting",
        kind: "number",
        cell: ({ queued, inFlight, queuedBytes }) =>
          [number(queued + inFlight), queued > 0 && h("span", { class: "muted" }, ` (${bytes(queuedBytes)})`)],
      },
      { title: "Dropped", kind: "number", cell: ({ dropped }) => (dropped ? badge(number(dropped), "warning") : "0") },
      actionColumn("Delete", remove),
    ],
    load: loader("sessions"),
    empty: () => emptyState("topic", "No persistent sessions",
      "A client that asks for a persistent session keeps its subscriptions and messages while it is offline."),
  });
  await refresh();
  every(REFRESH_MS, signal, refresh);
  return [
    card({ title: "Connected clients" }, clients.element),
    card({ title: "Persistent sessions" }, sessions.element),
  ];
}
