// The broker's connected clients and persistent sessions.

import { get, path } from "../../lib/api.js";
import { deleteButton } from "../../lib/delete-button.js";
import { h, isolate } from "../../lib/dom.js";
import { ago, bytes, count, number } from "../../lib/format.js";
import { REFRESH_MS, every } from "../../lib/live.js";
import { pageFrom, pageQuery, pagedTable } from "../../lib/table.js";
import { badge, card, emptyState, timeAgo } from "../../lib/ui.js";

/** @import { Column } from "../../lib/table.js" */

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
  return [badge("Disconnected"), expiresAt && h("small", { class: "detail" }, `Expires ${ago(expiresAt)}`)];
}

/** @param {AbortSignal} signal */
export async function clientCards(signal) {
  const loader = (/** @type {string} */ list) => async (/** @type {number} */ page) =>
    pageFrom(await get(`/tidegate/v1/mqtt/${list}`, pageQuery(page), signal), list);
  /** @type {() => Promise<unknown>} */
  const refresh = () => Promise.all([clients.refresh(), sessions.refresh()]);

  /** @param {any} client */
  const disconnectButton = ({ clientId, user }) => deleteButton({
    verb: ["Disconnect", "Disconnected"],
    what: `the client ${clientId}`,
    consequence: "The broker publishes its will. The client can connect again.",
    target: path`/tidegate/v1/mqtt/clients/${clientId}`,
    query: { user },
    onDeleted: refresh,
    inRow: true,
  });

  /** @param {any} session */
  const sessionButton = ({ clientId, user, queued, inFlight }) => deleteButton({
    what: `the session ${clientId}`,
    consequence: `Its client is disconnected, and loses its subscriptions and ${count(queued + inFlight, "message")}.`,
    target: path`/tidegate/v1/mqtt/sessions/${clientId}`,
    query: { user },
    onDeleted: refresh,
    inRow: true,
  });

  const clients = pagedTable({
    columns: [
      ...IDENTITY,
      { title: "Address", cell: ({ address }) => h("span", { class: "mono" }, address) },
      { title: "Protocol", cell: ({ protocol }) => `MQTT ${protocol}` },
      { title: "Connected", cell: ({ connectedSince }) => timeAgo(connectedSince) },
      { title: "Subscriptions", kind: "number", cell: ({ subscriptions }) => number(subscriptions) },
      { title: "Waiting", kind: "number", cell: ({ queued, inFlight }) => number(queued + inFlight) },
      { title: "Actions", kind: "actions", cell: disconnectButton },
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
      { title: "Actions", kind: "actions", cell: sessionButton },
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
