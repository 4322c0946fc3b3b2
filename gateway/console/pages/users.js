// The users of the tenant, and the logins that were refused.

import { get, path } from "../lib/api.js";
import { fill, h } from "../lib/dom.js";
import { searchBox } from "../lib/form.js";
import { count } from "../lib/format.js";
import { keepLoaded } from "../lib/live.js";
import { patch } from "../lib/patch.js";
import { refusedLoginsCard } from "../lib/refused-logins.js";
import { pageFrom, pageQuery, pagedTable } from "../lib/table.js";
import { card, linkButton, muted, pageHeader } from "../lib/ui.js";
import { renderUserForm, rolesOf, usersPath } from "./users/form.js";

/** @import { Page } from "../lib/page.js" */

/** @param {any} user */
function describeAccess(user) {
  if (user.mqttOnly) return "MQTT only";
  const roles = rolesOf(user);
  if (roles.includes("ROLE_USER_MANAGEMENT_ADMIN")) return "Administrator";
  return roles.length > 0 && roles.every((role) => role.endsWith("_READ")) ? "Read only" : count(roles.length, "role");
}

/** @param {Page} page */
async function renderList({ root, signal }) {
  let username = "";
  const list = pagedTable({
    columns: [
      { title: "Name", cell: ({ id }) => h("a", { href: path`#/users/${id}` }, id) },
      { title: "Access", cell: describeAccess },
    ],
    load: async (page) => pageFrom(await get(usersPath(), { username, ...pageQuery(page) }, signal), "users"),
    empty: () => muted("No name starts with this text."),
  });
  const search = searchBox("Search users", (text) => {
    username = text;
    return list.refresh(1);
  });
  const logins = h("div");
  async function refresh() {
    const [{ health }] = await Promise.all([get("/tidegate/v1/overview", {}, signal), list.refresh()]);
    patch(logins, health && refusedLoginsCard(health.refusedLogins));
    logins.hidden = !logins.hasChildNodes();
  }
  await keepLoaded({ refresh }, signal);
  const actions = [
    linkButton("Sessions", "#/sessions"),
    linkButton("New user", "#/users?new=true", { kind: "primary", icon: "plus" }),
  ];
  fill(root, pageHeader("Users", { description: "The devices, people and programs that can log in.", actions }),
    logins, card({}, search, list.element));
}

/** @param {Page} page */
export async function render(page) {
  const [, name] = page.segments;
  return name || page.query.has("new") ? renderUserForm(page, name) : renderList(page);
}
