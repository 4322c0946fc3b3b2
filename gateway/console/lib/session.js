// The login, which all tabs share in local storage, and the unsaved edits, which are in session storage: they survive a
// reload, and end with the tab.

/**
 * @typedef {object} Login
 * @property {string} token
 * @property {string} tenant
 * @property {string} user
 * @property {string[]} roles
 * @property {number} renewAt When to renew the token, in milliseconds since the epoch.
 * @property {Session} [session] With "Keep me logged in".
 */

/** @typedef {{id: string, secret: string}} Session */

/**
 * Browsers can forbid storage, so this copy is the one that counts while the page is open.
 * @type {Map<string, any>}
 */
const values = new Map();

/**
 * @param {string} key
 * @returns {any}
 */
function load(key) {
  if (values.has(key)) return values.get(key);
  try {
    return JSON.parse(sessionStorage.getItem(`tidegate:${key}`) ?? "null");
  } catch {
    return null;
  }
}

/**
 * @param {string} key
 * @param {unknown} value `null` removes the key.
 */
function save(key, value) {
  values.set(key, value);
  try {
    if (value === null) sessionStorage.removeItem(`tidegate:${key}`);
    else sessionStorage.setItem(`tidegate:${key}`, JSON.stringify(value));
  } catch {
    // The value lasts until the next reload.
  }
}

/** Behind a reverse proxy, several gateways can share one origin. None may get another's secret. */
const loginKey = () => `tidegate:login:${new URL("..", location.href).pathname}`;

/** @returns {Login | null} */
function readLogin() {
  try {
    return JSON.parse(localStorage.getItem(loginKey()) ?? "null");
  } catch {
    return null;
  }
}

/** @type {Login | null | undefined} This tab's copy, which also works if the browser forbids storage. */
let tabLogin;

/** @returns {Login | null} */
export function currentLogin() {
  if (tabLogin === undefined) tabLogin = readLogin();
  return tabLogin;
}

/** @param {Login | null} login */
function writeLogin(login) {
  tabLogin = login;
  try {
    if (login) localStorage.setItem(loginKey(), JSON.stringify(login));
    else localStorage.removeItem(loginKey());
  } catch {
    // The login lasts until the next reload.
  }
}

/**
 * @param {Omit<Login, "renewAt"> & {expiresInSeconds: number}} response The answer of `/tidegate/v1/login`.
 * @param {Session} [session]
 */
export function storeLogin({ token, tenant, user, roles, expiresInSeconds }, session) {
  writeLogin({ token, tenant, user, roles, renewAt: Date.now() + (expiresInSeconds * 1000) / 3, session });
}

/**
 * Takes over the login whenever another tab changes it.
 * @param {(previous: Login | null, login: Login | null) => void} onChange
 */
export function watchLogin(onChange) {
  const update = () => {
    const previous = currentLogin();
    tabLogin = readLogin();
    if (tabLogin?.token !== previous?.token) onChange(previous, tabLogin);
  };
  addEventListener("storage", ({ key }) => (key === null || key === loginKey()) && update());
  // A page gets no events while it is in the cache of the Back button.
  addEventListener("pageshow", ({ persisted }) => persisted && update());
}

export function clearDrafts() {
  values.clear();
  try {
    sessionStorage.clear();
  } catch {
    // Nothing was stored.
  }
}

/** Forgets the login in all tabs, and the drafts. */
export function clearSession() {
  writeLogin(null);
  clearDrafts();
}

/**
 * Whether the user has one of these roles, named without `ROLE_`.
 * @param {string[]} roles
 */
export function hasRole(...roles) {
  return roles.some((role) => currentLogin()?.roles.includes(`ROLE_${role}`));
}

/**
 * An unsaved edit of the current user. Never put a secret into it.
 * @param {string} name
 */
export function draft(name) {
  const login = currentLogin();
  const key = `draft:${JSON.stringify([login?.tenant, login?.user, name])}`;
  return {
    load: () => load(key),
    save: (/** @type {unknown} */ value) => save(key, value),
    discard: () => save(key, null),
  };
}
