// The login page, the dialogs that ask for the password again, and what a tab does when another one logs in or out.

import { ApiError, hooks, logIn, startSession } from "./api.js";
import { fill, h } from "./dom.js";
import { checkbox, field, form, formDialog, input, passwordInput } from "./form.js";
import { clearDrafts, clearSession, currentLogin, watchLogin } from "./session.js";
import { button, code, dialog, notice } from "./ui.js";

/** @import { Child } from "./dom.js" */

/** The first match counts, because browsers also name those that they are compatible with. */
const BROWSERS = { Edge: /Edg/, Firefox: /Firefox|FxiOS/, Chrome: /Chrome|CriOS/, Safari: /Safari/ };
const SYSTEMS = ["Android", "iPhone", "iPad", "Windows", "Mac", "Linux"];

/** Such as `Firefox on Android`. */
function browserName() {
  const { userAgent } = navigator;
  const browser = Object.entries(BROWSERS).find(([, pattern]) => pattern.test(userAgent))?.[0] ?? "Browser";
  const system = SYSTEMS.find((name) => userAgent.includes(name));
  return system ? `${browser} on ${system}` : browser;
}

/**
 * @param {string} user
 * @param {string} password
 */
function logInAndStay(user, password) {
  return startSession(user, password, browserName()).catch((error) => {
    // An ordinary login also works with a full or failing disk.
    throw error.status >= 500 ? new Error(`${error.message} Try again without “Keep me logged in”.`) : error;
  });
}

/** @type {(() => void) | null} Closes the login form that is showing. */
let finishLogin = null;

/**
 * @param {string | null} knownUser
 * @param {() => void} onLogin
 * @param {Child} [actions]
 */
function loginForm(knownUser, onLogin, actions) {
  finishLogin = () => {
    finishLogin = null;
    onLogin();
  };
  const submit = async (/** @type {Record<string, any>} */ { user, password, stay }) => {
    await (stay ? logInAndStay : logIn)(user.trim(), password).catch((error) => {
      // The API has Cumulocity's wording, which its clients expect.
      throw error.message.includes("Bad credentials") ? new Error("The user or the password is wrong.") : error;
    });
    finishLogin?.();
  };
  const warning = h("div", null,
    notice("warning", "This connection is not encrypted. Stay logged in only on a network that you trust."));
  const update = (/** @type {Record<string, any>} */ { stay }) => (warning.hidden = !stay || isSecureContext);
  const isKnown = knownUser !== null;
  return form({ submitText: "Log in", submit, update, actions },
    field("User", input("user", knownUser, { required: true, autocomplete: "username", readonly: isKnown })),
    field("Password", input("password", "", {
      type: "password", required: true, autocomplete: "current-password", autofocus: isKnown,
    })),
    checkbox("stay", "Keep me logged in", isKnown && Boolean(currentLogin()?.session)),
    warning);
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

/** Logs this tab in and out together with the others. */
export function followOtherTabs() {
  watchLogin((previous, login) => {
    if (!login) {
      void endSession();
    } else if (previous && (previous.tenant !== login.tenant || previous.user !== login.user)) {
      clearDrafts();
      location.reload();
    } else {
      finishLogin?.();
    }
  });
}

/** @type {Promise<void> | null} */
let pendingLogin = null;

/** @type {typeof hooks.onPasswordRequired} */
export function confirmWithPassword(refusal, repeat) {
  return new Promise((resolve, reject) => {
    const element = formDialog("Confirm with your password", {
      submitText: "Confirm",
      async submit({ password }, close) {
        // A wrong password stays in this dialog. Any other error belongs to the page's form.
        await repeat(password).then(resolve, (error) => (error instanceof ApiError ? reject(error) : Promise.reject(error)));
        close();
      },
    }, field("Your own password", passwordInput("password", "", { required: true }),
      "Needed because this lets another machine control your devices."));
    element.addEventListener("close", () => reject(refusal));
  });
}

/**
 * Asks the same user to log in again, on top of the page, so that the page keeps its state.
 * @returns {Promise<void>}
 */
export function askForPassword() {
  pendingLogin ??= new Promise((resolve) => {
    const login = currentLogin();
    if (!login) return;
    const cause = login.session ? "your password has changed" : "the gateway restarted";
    const open = () => {
      const element = dialog("Log in again", (close) => [
        h("p", null, `Your login has ended, for example because ${cause}. Your edits are kept.`),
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
