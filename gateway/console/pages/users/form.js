// Creates a user, or changes its password, roles and MQTT permissions.

import { get, path, request, requestWithPassword } from "../../lib/api.js";
import { deleteButton } from "../../lib/delete-button.js";
import { fill, h } from "../../lib/dom.js";
import { checkbox, field, fields, form, input, linesOf, passwordInput, textArea } from "../../lib/form.js";
import { navigate } from "../../lib/page.js";
import { currentLogin, hasRole } from "../../lib/session.js";
import { button, card, muted, pageHeader, row, toast } from "../../lib/ui.js";

/** @typedef {Record<string, any>} Values */

const LIST = "#/users";
const PERMISSIONS = "/tidegate/v1/mqtt/permissions";
/** These stand for the clients that have no login, so they have no password. */
const GUESTS = ["(anonymous)", "(unknown)"];
const ROLE_PRESETS = {
  "Read only": /^(?!.*AUDIT).*_READ$/,
  "Read and switch": /^(?!.*AUDIT).*_(READ|VALUE_SET)$/,
  Staff: /^(?!.*AUDIT).*_(READ|VALUE_SET|ALARM_ADMIN)$/,
  Collector: /_POINT_WRITE$/,
  Administrator: /./,
};

export const usersPath = () => `/user/${currentLogin()?.tenant}/users`;

/**
 * @param {any} user
 * @returns {string[]}
 */
export function rolesOf({ roles }) {
  return roles.references.map((/** @type {any} */ { role }) => role.id);
}

/**
 * @param {string | undefined} name
 * @param {AbortSignal} signal
 * @returns {Promise<{mqttOnly: boolean, roles: string[], permissions: any}>} Only MQTT administrators get permissions.
 */
async function loadAccess(name, signal) {
  const permissions = hasRole("TIDEGATE_MQTT_ADMIN") &&
    (name ? await get(PERMISSIONS + path`/${name}`, {}, signal) : {});
  if (!name) return { mqttOnly: true, roles: [], permissions };
  const user = await get(usersPath() + path`/${name}`, {}, signal);
  return { mqttOnly: Boolean(user.mqttOnly), roles: rolesOf(user), permissions };
}

/**
 * @param {{id: string, description: string}[]} roles
 * @param {string[]} granted
 */
function rolesCard(roles, granted) {
  const boxes = h("div", { class: "columns" }, roles.map(({ id, description }) =>
    checkbox(id, h("span", null, description, h("small", { class: "detail" }, id)), granted.includes(id))));
  const presets = Object.entries(ROLE_PRESETS).map(([text, pattern]) => button(text, () => {
    for (const box of boxes.querySelectorAll("input")) box.checked = pattern.test(box.name);
    boxes.dispatchEvent(new Event("input", { bubbles: true }));
  }, { small: true }));
  return card({ title: "Roles" }, row(presets), boxes);
}

/** @param {Record<string, string[] | undefined>} permissions */
function permissionsCard(permissions) {
  const list = (/** @type {string} */ name) => textArea(name, permissions[name]?.join("\n"));
  return card({ title: "MQTT permissions" },
    muted("One topic filter per line, such as tele/{user}/#, or # for all topics. Other topics are forbidden, unless ",
      "the user has ROLE_TIDEGATE_MQTT_ADMIN."),
    fields(field("Publish", list("publish")), field("Subscribe", list("subscribe")), field("Deny", list("deny"))),
    permissions.acl && field("Imported from Mosquitto", list("acl"), "For topics that no filter above matches."));
}

/**
 * @param {Values} values
 * @param {boolean} exists
 */
function saveUser(values, exists) {
  const { userName, mqttOnly, password, ownPassword } = values;
  const roles = Object.keys(values).filter((key) => !mqttOnly && key.startsWith("ROLE_") && values[key]);
  const json = { userName, mqttOnly, roles, password: password || undefined };
  const method = exists ? "PUT" : "POST";
  const target = usersPath() + (exists ? path`/${userName}` : "");
  return ownPassword ? requestWithPassword(ownPassword, method, target, json) : request(method, target, { json });
}

/** @param {Values} values */
function savePermissions(values) {
  const lists = ["publish", "subscribe", "deny", "acl"].map((name) => [name, linesOf(values[name] ?? "")]);
  return request("PUT", PERMISSIONS + path`/${values.userName}`, { json: Object.fromEntries(lists) });
}

/**
 * @param {import("../../lib/page.js").Page} page
 * @param {string} [name] Of the user to change.
 */
export async function renderUserForm({ root, query, signal }, name) {
  const read = () => loadAccess(name, signal);
  const [opened, catalog] = await Promise.all([read(), get("/user/roles", {}, signal)]);
  const roles = rolesCard(catalog.roles, opened.roles);
  const userName = input("userName", name ?? query.get("name"), { required: true, readonly: Boolean(name) });
  const password = passwordInput("password");
  const ownPassword = passwordInput("ownPassword");
  const original = { opened, read };

  /** @param {Values} values */
  function update(values) {
    roles.hidden = values.mqttOnly;
    password.required = !name && !GUESTS.includes(values.userName);
    const becomesGuest = values.mqttOnly && !opened.mqttOnly && GUESTS.includes(values.userName);
    ownPassword.required = !name || values.password !== "" || becomesGuest;
  }

  /** @param {Values} values */
  async function submit(values) {
    await saveUser(values, userName.readOnly);
    // If the permissions are refused, the next attempt must take neither the user nor its changes for a conflict.
    userName.readOnly = true;
    original.read = async () => opened;
    const lists = [...root.querySelectorAll("textarea")];
    if (lists.some((list) => list.value !== list.defaultValue)) {
      await savePermissions(values).catch((error) => {
        throw new Error(`The user was saved, but not its MQTT permissions: ${error.message}`);
      });
    }
    toast("Saved the user.");
    navigate(LIST);
  }

  const actions = name && deleteButton({
    what: `the user ${name}`,
    consequence: "Its clients are disconnected, and its MQTT permissions and sessions are deleted.",
    target: usersPath() + path`/${name}`,
    onDeleted: () => navigate(LIST),
  });
  const draftName = `user:${name ?? `:${query}`}`;
  fill(root, h("div", { class: "stack narrow" },
    pageHeader(name ?? "New user", { parent: ["Users", LIST], actions }),
    form({ submitText: name ? "Save" : "Create user", draftName, original, cancel: LIST, submit, update },
      card({},
        field("Name", userName),
        checkbox("mqttOnly", "A device: it can use only MQTT, with a password of any length", opened.mqttOnly),
        fields(
          field("Password", password, name && "Leave it blank to keep the current one."),
          field("Your own password", ownPassword, "Needed to create a user or set a password."))),
      roles,
      opened.permissions && permissionsCard(opened.permissions))));
}
