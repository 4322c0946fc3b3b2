// Lists the logins that were refused recently.

import { path } from "./api.js";
import { h, isolate } from "./dom.js";
import { capitalize, duration, number } from "./format.js";
import { currentLogin, hasRole } from "./session.js";
import { table } from "./table.js";
import { badge, card, linkButton } from "./ui.js";

/** @import { RefusedLogin } from "../pages/overview/types.js" */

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
  // Clients can share an address, so the later login may have come from another one.
  if (hasLoggedIn) return badge("Probably resolved", "good");
  return isProblem ? badge("Cannot log in", "bad") : badge("Refused");
}

/** @param {RefusedLogin} login */
function remedyOf({ tenant, user, reason, hasLoggedIn }) {
  if (!user || hasLoggedIn || tenant !== currentLogin()?.tenant) return null;
  if (reason === "wrong_password") return linkButton("Set its password", path`#/users/${user}`, { small: true });
  // The gateway cuts off a name that may be a password.
  const address = path`#/users?new=true&name=${user.endsWith("…") ? "" : user}`;
  return reason === "unknown_user" && linkButton("Create this user", address, { small: true });
}

/** @param {RefusedLogin[]} logins */
export function refusedLoginsCard(logins) {
  // The user's roles may hide the names and addresses.
  const showsClients = logins.some((login) => login.address);
  return logins.length > 0 && card({ title: "Refused logins", class: "refused-logins" },
    table([
      showsClients && { title: "User", cell: userOf },
      showsClients && { title: "Address", cell: (login) => textOrDash(login.address) },
      showsClients && { title: "Client id", cell: (login) => textOrDash(login.clientId) },
      { title: "Protocol", cell: (login) => PROTOCOLS[login.protocol] },
      { title: "Reason", cell: (login) => h("span", null, capitalize(login.about)) },
      { title: "Count", kind: "number", cell: (login) => number(login.count) },
      { title: "Latest", cell: (login) => `${duration(login.ageSeconds)} ago` },
      { title: "State", cell: stateOf },
      hasRole("USER_MANAGEMENT_ADMIN") && { title: "Actions", kind: "actions", cell: remedyOf },
    ], logins));
}
