// The browsers that stay logged in: the user's own, and for an administrator those of all users.

import { SESSIONS_PATH, get, path } from "../lib/api.js";
import { deleteButton } from "../lib/delete-button.js";
import { fill, h } from "../lib/dom.js";
import { dateTime } from "../lib/format.js";
import { keepLoaded } from "../lib/live.js";
import { endSession } from "../lib/login.js";
import { currentLogin, hasRole } from "../lib/session.js";
import { pageOf, pagedTable } from "../lib/table.js";
import { badge, card, emptyState, pageHeader, row } from "../lib/ui.js";

/** @typedef {{id: string, user: string, name: string, created: string, lastUsed: string}} Session */

/** @param {Session} session */
const isThisBrowser = ({ id }) => id === currentLogin()?.session?.id;

/** @param {string} time The gateway records a use only once a day. */
const day = (time) => new Date(time).toLocaleDateString(undefined, { dateStyle: "medium" });

/** @param {import("../lib/page.js").Page} page */
export async function render({ root, signal }) {
  /**
   * @param {Session} session
   * @returns {HTMLElement}
   */
  const endButton = (session) => deleteButton({
    what: `the session ${session.name}`,
    consequence: "That browser is logged out, and needs the password again.",
    target: SESSIONS_PATH + path`/${session.id}`,
    onDeleted: () => (isThisBrowser(session) ? endSession() : list.refresh()),
    verb: ["End", "Ended"],
    inRow: true,
  });
  /** @param {Session} session */
  const browser = (session) =>
    row(h("span", null, session.name), isThisBrowser(session) && badge("This browser", "info"));
  const list = pagedTable({
    columns: [
      { title: "Browser", cell: browser },
      hasRole("USER_MANAGEMENT_ADMIN") && { title: "User", cell: ({ user }) => user },
      { title: "Logged in", cell: ({ created }) => dateTime(created) },
      { title: "Last used", cell: ({ lastUsed }) => day(lastUsed) },
      { title: "Actions", kind: "actions", cell: endButton },
    ],
    load: async (page) => pageOf((await get(SESSIONS_PATH, {}, signal)).sessions, page),
    empty: () => emptyState("user", "No sessions", "Choose “Keep me logged in” when you log in."),
  });
  await keepLoaded(list, signal);
  const description = "The browsers that stay logged in. A session ends after 30 days without use, after a year, " +
    "or when the password changes.";
  fill(root, pageHeader("Sessions", { description }), card({}, list.element));
}
