// The login page, and the dialog that asks for the password again.

import { hooks, logIn } from "./api.js";
import { fill, h } from "./dom.js";
import { field, form, input } from "./form.js";
import { clearSession, currentLogin } from "./session.js";
import { button, code, dialog } from "./ui.js";

/** @import { Child } from "./dom.js" */

/**
 * @param {string | null} knownUser
 * @param {() => void} onLogin
 * @param {Child} [actions]
 */
function loginForm(knownUser, onLogin, actions) {
  const submit = async (/** @type {Record<string, any>} */ { user, password }) => {
    await logIn(user.trim(), password).catch((error) => {
      // The API has Cumulocity's wording, which its clients expect.
      throw error.message.includes("Bad credentials") ? new Error("The user or the password is wrong.") : error;
    });
    onLogin();
  };
  const isKnown = knownUser !== null;
  return form({ submitText: "Log in", submit, actions },
    field("User", input("user", knownUser, { required: true, autocomplete: "username", readonly: isKnown })),
    field("Password", input("password", "", {
      type: "password", required: true, autocomplete: "current-password", autofocus: isKnown,
    })));
}

/**
 * Resolves when the user has logged in.
 * @returns {Promise<void>}
 */
export function showLoginPage() {
  return new Promise((resolve) => {
    document.title = "Log in · Tidegate";
    fill(document.body, h("main", { class: "login" }, h("div", { class: "card stack" },
      h("h1", { class: "brand" }, h("img", { src: "logo.svg", alt: "" }), "Tidegate"),
      loginForm(null, resolve),
      h("small", { class: "muted" },
        "At its first start, the gateway prints the password of ", code("admin"),
        ". Users of other tenants log in as ", code("TENANT/USER"), "."))));
    document.querySelector("input")?.focus();
  });
}

/** Forgets the login and the drafts, and shows the login page. */
export async function endSession() {
  clearSession();
  hooks.onLogout();
  // The reload clears what the pages hold in memory. It comes last, because it hangs while the gateway is frozen.
  await showLoginPage();
  location.reload();
}

/** @type {Promise<void> | null} */
let pendingLogin = null;

/**
 * Asks the same user to log in again, on top of the page, so that the page keeps its state.
 * @returns {Promise<void>}
 */
export function askForPassword() {
  pendingLogin ??= new Promise((resolve) => {
    const login = currentLogin();
    if (!login) return;
    const open = () => {
      const element = dialog("Log in again", (close) => [
        h("p", null, "Your login has ended, for example because the gateway restarted. Your edits are kept."),
        loginForm(`${login.tenant}/${login.user}`, () => {
          element.removeEventListener("close", open);
          close();
          pendingLogin = null;
          resolve();
        }, button("Log out", endSession)),
      ]);
      // Waiting requests need an answer, so Escape must not dismiss the dialog.
      element.addEventListener("close", open);
    };
    open();
  });
  return pendingLogin;
}
