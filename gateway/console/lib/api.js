// Requests to the gateway's HTTP API.

import { parseExactly } from "./json.js";
import { clearSession, currentLogin, storeLogin } from "./session.js";

const LOGIN_PATH = "/tidegate/v1/login";
export const SESSIONS_PATH = "/tidegate/v1/sessions";
/** The time until the response headers arrive. Compiling an uploaded component can take minutes on a small box. */
const TIMEOUT_MS = { read: 20_000, write: 300_000 };
/** How long loading the console and logging out wait for a gateway that may be frozen. */
const BRIEF_WAIT_MS = 2000;

/** A request that the gateway refused, or that did not reach it. */
export class ApiError extends Error {
  /**
   * @param {number} status 0 if there was no response.
   * @param {string} message
   * @param {any} [body]
   */
  constructor(status, message, body = null) {
    super(message);
    this.status = status;
    this.body = body;
  }
}

/** What the shell does when the connection or the login changes. */
export const hooks = {
  /** @type {(isReachable: boolean) => void} */
  onReachability: () => {},
  /** @type {(error: ApiError | null) => void} The gateway has begun, or ceased, to refuse the page's refresh. */
  onRefusedRefresh: () => {},
  onLogout: () => {},
  /**
   * Asks for the password again. Resolves when there is a new token.
   * @type {() => Promise<void>}
   */
  onExpiredLogin: async () => {},
  /**
   * Asks for the password, and repeats a request with it. Fails with `refusal` if the user cancels.
   * @type {(refusal: ApiError, repeat: (password: string) => Promise<Response>) => Promise<Response>}
   */
  onPasswordRequired: (refusal) => Promise.reject(refusal),
};

/**
 * @typedef {object} RequestOptions
 * @property {Record<string, string | number | boolean | null | undefined>} [query] Empty values are left out.
 * @property {unknown} [json] A body to send as JSON.
 * @property {BodyInit} [body] A body to send as it is.
 * @property {Record<string, string>} [headers]
 * @property {AbortSignal} [signal]
 * @property {number} [timeoutMs]
 */

/**
 * A template tag that percent-encodes each inserted value, so that a name cannot add a path segment or a query.
 * @param {TemplateStringsArray} parts
 * @param {(string | number)[]} values
 */
export function path(parts, ...values) {
  const encode = (/** @type {string | number} */ value) =>
    encodeURIComponent(String(value).replace(/\p{Surrogate}/gu, "\ufffd"));
  return String.raw({ raw: parts }, ...values.map(encode));
}

/** @param {string | undefined} credential A token, or the secret of a session. */
const bearerHeader = (credential) => ({ Authorization: `Bearer ${credential}` });

/**
 * Reads the error formats of all three protocol families.
 * @param {Response} response
 */
async function toApiError(response) {
  const text = await response.text().catch(() => "");
  const fallback = `The gateway answered with status ${response.status}.`;
  try {
    const body = JSON.parse(text);
    return new ApiError(response.status, String(body.message ?? body.detail ?? body.title ?? fallback), body);
  } catch {
    const isText = response.headers.get("content-type")?.startsWith("text/plain");
    return new ApiError(response.status, (isText && text) || fallback);
  }
}

/**
 * @param {string} method
 * @param {string} target
 * @param {RequestOptions} options
 */
async function fetchOnce(method, target, { query = {}, json, body, headers, signal, timeoutMs }) {
  // Browsers resolve these segments, so a request for an object with such a name would go to another path.
  if (/\/\.\.?(\/|$)/.test(target)) throw new ApiError(400, "Use the command line for objects with this name.");
  // Relative, so that the console also works below a path prefix of a reverse proxy.
  const url = new URL(`..${target}`, location.href);
  for (const [name, value] of Object.entries(query)) {
    if (value !== null && value !== undefined && value !== "") url.searchParams.set(name, String(value));
  }
  const controller = new AbortController();
  const timer = setTimeout(() => controller.abort(), timeoutMs ?? TIMEOUT_MS[method === "GET" ? "read" : "write"]);
  try {
    const response = await fetch(url, {
      method,
      body: json === undefined ? body : JSON.stringify(json),
      headers: {
        Accept: "application/json",
        ...bearerHeader(currentLogin()?.token),
        // Suppresses the browser's own login dialog.
        UseXBasic: "true",
        ...(json !== undefined && { "Content-Type": "application/json" }),
        ...headers,
      },
      cache: "no-store",
      signal: signal ? AbortSignal.any([signal, controller.signal]) : controller.signal,
    });
    // The gateway's own errors are JSON; these come from a reverse proxy that cannot reach it.
    const isJson = response.headers.get("content-type")?.includes("json");
    if ([502, 503, 504].includes(response.status) && !isJson) throw new Error("no upstream");
    hooks.onReachability(true);
    return response;
  } catch {
    signal?.throwIfAborted();
    hooks.onReachability(false);
    throw new ApiError(0, "The gateway is unreachable.");
  } finally {
    clearTimeout(timer);
  }
}

/** The version of the console's files that the gateway serves now. This needs no login. */
export async function fetchConsoleVersion() {
  const response = await fetchOnce("HEAD", "/console/", { timeoutMs: TIMEOUT_MS.read });
  if (!response.ok) throw await toApiError(response);
  return response.headers.get("tidegate-console-version");
}

/**
 * Sends a request, and returns a successful response. If the login has expired, it waits for a new one.
 * @param {string} method
 * @param {string} target
 * @param {RequestOptions} [options]
 * @returns {Promise<Response>}
 * @throws {ApiError}
 */
export async function send(method, target, options = {}) {
  const canLogInAgain = !options.headers?.Authorization;
  for (let isFirst = true; ; isFirst = false) {
    const token = currentLogin()?.token;
    const response = await fetchOnce(method, target, options);
    if (response.ok) return response;
    if (response.status !== 401 || !canLogInAgain) {
      const error = await toApiError(response);
      if (error.body?.error !== "security/PasswordRequired") throw error;
      return hooks.onPasswordRequired(error, (password) => withPassword(password, (login) =>
        send(method, target, { ...options, headers: { ...options.headers, ...login } })));
    }
    if (isFirst && token === currentLogin()?.token) await resumeSession();
    if (token === currentLogin()?.token) await hooks.onExpiredLogin();
  }
}

/**
 * Like `send`, but returns the parsed body, or `null` if there is none.
 * @param {string} method
 * @param {string} target
 * @param {RequestOptions} [options]
 * @returns {Promise<any>}
 */
export async function request(method, target, options) {
  const text = await (await send(method, target, options)).text();
  return text === "" ? null : JSON.parse(text);
}

/**
 * @param {string} target
 * @param {RequestOptions["query"]} [query]
 * @param {AbortSignal} [signal]
 */
export function get(target, query, signal) {
  return request("GET", target, { query, signal });
}

/**
 * Like `request`, for a body that is shown in full or sent back. Long numbers keep their digits, but are not numbers.
 * @param {string} method
 * @param {string} target
 * @param {RequestOptions} [options]
 */
export async function requestExactly(method, target, options) {
  return parseExactly(await (await send(method, target, options)).text());
}

/**
 * Returns `null` instead of failing with 404.
 * @param {string} target
 * @param {AbortSignal} [signal]
 */
export function getIfExists(target, signal) {
  return requestExactly("GET", target, { signal }).catch((error) => {
    if (error instanceof ApiError && error.status === 404) return null;
    throw error;
  });
}

/**
 * @param {string} user `USER` or `TENANT/USER`.
 * @param {string} password
 */
function passwordHeader(user, password) {
  const credentials = btoa(String.fromCharCode(...new TextEncoder().encode(`${user}:${password}`)));
  return { Authorization: `Basic ${credentials}` };
}

/**
 * Like `request`, for what a token may not do: a stolen one must not be able to create a lasting login.
 * @param {string} password Of the user who is logged in.
 * @param {string} method
 * @param {string} target
 * @param {unknown} [json]
 */
export function requestWithPassword(password, method, target, json) {
  return withPassword(password, (headers) => request(method, target, { json, headers }));
}

/**
 * @template T
 * @param {string} password Of the user who is logged in.
 * @param {(headers: Record<string, string>) => Promise<T>} call
 */
function withPassword(password, call) {
  return call(passwordHeader(`${currentLogin()?.tenant}/${currentLogin()?.user}`, password)).catch((error) => {
    throw error.status === 401 ? new Error("Your own password is wrong.") : error;
  });
}

/**
 * @param {string} user
 * @param {string} password
 */
export async function logIn(user, password) {
  storeLogin(await request("POST", LOGIN_PATH, { headers: passwordHeader(user, password) }));
}

/**
 * Logs in with a session that lasts.
 * @param {string} user
 * @param {string} password
 * @param {string} name Of the session.
 */
export async function startSession(user, password, name) {
  const headers = passwordHeader(user, password);
  const { id, secret } = await request("POST", SESSIONS_PATH, { json: { name }, headers });
  storeLogin(await request("POST", LOGIN_PATH, { headers: bearerHeader(secret) }), { id, secret });
}

/**
 * Replaces the token. Returns `false` if the gateway refuses the credential.
 * @param {"PUT" | "POST"} method
 * @param {string | undefined} credential
 */
async function replaceToken(method, credential) {
  const before = currentLogin();
  try {
    const answer = await request(method, LOGIN_PATH, { headers: bearerHeader(credential) });
    // A late answer must not undo a logout.
    if (before?.token === currentLogin()?.token) storeLogin(answer, before?.session);
    return true;
  } catch (error) {
    if (error instanceof ApiError && error.status === 401) return false;
    throw error;
  }
}

/** @type {Promise<boolean> | null} */
let pendingResume = null;

/** Starts another login with the session's secret. Returns `false` if there is no session, or if it has ended. */
async function resumeSession() {
  const secret = currentLogin()?.session?.secret;
  if (!secret) return false;
  pendingResume ??= replaceToken("POST", secret).finally(() => (pendingResume = null));
  return pendingResume;
}

/**
 * Waits briefly for a request whose failure does not matter. A slow one continues in the background.
 * @param {Promise<unknown>} pending
 */
function waitBriefly(pending) {
  return Promise.race([pending.catch(() => {}), new Promise((resolve) => setTimeout(resolve, BRIEF_WAIT_MS))]);
}

/** Renews the token and the roles. Returns `false` if the login has ended. Other failures show at the next request. */
export async function renewLogin() {
  const renewal = replaceToken("PUT", currentLogin()?.token).then((isRenewed) => isRenewed || resumeSession());
  return (await waitBriefly(renewal)) !== false;
}

export async function renewLoginIfDue() {
  if (Date.now() >= (currentLogin()?.renewAt ?? Infinity)) await renewLogin();
}

/** Forgets the login at once, and ends it and its session if the gateway answers. */
export function logOut() {
  const login = currentLogin();
  // The secret also works when the token has expired.
  const revocation = request("DELETE", LOGIN_PATH, { headers: bearerHeader(login?.session?.secret ?? login?.token) });
  clearSession();
  return waitBriefly(revocation);
}
