// Imports a page's modules when the page is first opened.
//
// That can be days after the tab was loaded, so the loader first asks the gateway for the console's version:
//
// - After an upgrade, new modules may not work with those that the tab already has, so the tab reloads.
// - During an outage, that request fails instead of the import. It can be repeated, whereas browsers remember a failed
//   import until the next reload.

import { fetchConsoleVersion } from "./api.js";

/** @typedef {{render: (page: import("./page.js").Page) => Promise<void>}} PageModule */

/** A page's modules did not load. Only a reload of the tab tries them again. */
export class PageLoadError extends Error {}

/** `undefined` if the request failed. That matches no version, so the tab reloads before it imports another page. */
const tabVersion = fetchConsoleVersion().catch(() => undefined);

/** @type {Map<string, Promise<PageModule>>} */
const imports = new Map();

/** @param {string} name */
function importPage(name) {
  const pending = import(`../pages/${name}.js`).catch((cause) => {
    console.error(cause);
    throw new PageLoadError("The files of this page could not be loaded.");
  });
  imports.set(name, pending);
  return pending;
}

/**
 * Starts to import the tab's first page, so that it downloads during the login.
 * @param {string} name The name of a module in `pages/`.
 */
export function preloadFirstPage(name) {
  // `loadPage` reports a failure when the page is shown.
  importPage(name).catch(() => {});
}

/**
 * @param {string} name The name of a module in `pages/`.
 * @param {AbortSignal} signal Aborts when the user leaves the page.
 * @returns {Promise<PageModule>}
 */
export async function loadPage(name, signal) {
  const known = imports.get(name);
  if (known) return known;
  const isSameVersion = (await fetchConsoleVersion()) === (await tabVersion);
  // A reload must not interrupt what the user has begun on another page.
  signal.throwIfAborted();
  if (isSameVersion) return importPage(name);
  location.reload();
  throw new PageLoadError("The console is reloading to match the gateway's version.");
}
