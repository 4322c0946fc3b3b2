// Lists the logins that were refused recently.

import { h, isolate } from "../../lib/dom.js";
import { capitalize, duration, number } from "../../lib/format.js";
import { table } from "../../lib/table.js";
import { badge, card } from "../../lib/ui.js";

/** @import { RefusedLogin } from "./types.js" */

/** @type {Record<string, string>} */
const PROTOCOLS = { http: "HTTP", websocket: "WebSocket", mqtt: "MQTT" };
const DEFAULT_TENANT = "edge";

/** @param {string | null | undefined} text */
function textOrDash(text) {
  return text ? isolate(text) : "–";
}

/** @param {RefusedLogin} login */
function userOf({ tenant, user }) {
  return textOrDash(user && tenant && tenant !== DEFAULT_TENANT ? `${tenant}/${user}` : user);
}

/** @param {RefusedLogin} login */
function stateOf({ isProblem, hasLoggedIn }) {
  if (hasLoggedIn) return badge("Logged in since", "good");
  return isProblem ? badge("Locked out", "bad") : badge("Refused");
}

/** @param {RefusedLogin[]} logins */
export function refusedLoginsCard(logins) {
  // The user's roles may hide the names and addresses.
  const showsClients = logins.some((login) => login.address);
  return logins.length > 0 && card({ title: "Refused logins", class: "overview-logins" },
    table([
      showsClients && { title: "User", cell: userOf },
      showsClients && { title: "Address", cell: (login) => textOrDash(login.address) },
      showsClients && { title: "Client id", cell: (login) => textOrDash(login.clientId) },
      { title: "Protocol", cell: (login) => PROTOCOLS[login.protocol] },
      { title: "Reason", cell: (login) => h("span", null, capitalize(login.about)) },
      { title: "Count", kind: "number", cell: (login) => number(login.count) },
      { title: "Latest", cell: (login) => `${duration(login.ageSeconds)} ago` },
      { title: "State", cell: stateOf },
    ], logins));
}
