// The login and the unsaved edits. Both are in session storage: they survive a reload, and end with the tab.

/**
 * @typedef {object} Login
 * @property {string} token
 * @property {string} tenant
 * @property {string} user
 * @property {string[]} roles
 * @property {number} renewAt When to renew the token, in milliseconds since the epoch.
 */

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

/** @returns {Login | null} */
export function currentLogin() {
  return load("login");
}

/** @param {Omit<Login, "renewAt"> & {expiresInSeconds: number}} response The answer of `/tidegate/v1/login`. */
export function storeLogin({ token, tenant, user, roles, expiresInSeconds }) {
  save("login", { token, tenant, user, roles, renewAt: Date.now() + (expiresInSeconds * 1000) / 3 });
}

/** Forgets the login and all drafts. */
export function clearSession() {
  values.clear();
  try {
    sessionStorage.clear();
  } catch {
    // Nothing was stored.
  }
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
