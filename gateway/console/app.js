// Starts the console, and renders the page that the address names.

import { ApiError, hooks, renewLogin, renewLoginIfDue, send } from "./lib/api.js";
import { fill, h } from "./lib/dom.js";
import { every } from "./lib/live.js";
import { askForPassword, confirmWithPassword, followOtherTabs, showLoginPage } from "./lib/login.js";
import { PageLoadError, loadPage, preloadFirstPage } from "./lib/page-loader.js";
import { missingRoleError } from "./lib/resources.js";
import { SECTIONS } from "./lib/sections.js";
import { currentLogin } from "./lib/session.js";
import { createShell, isAllowed, restoreTheme } from "./lib/shell.js";
import { button, card, emptyState, errorText, linkButton, pageHeader } from "./lib/ui.js";

/** @import { Page } from "./lib/page.js" */

const PROBE_MS = 2000;
const RENEWAL_CHECK_MS = 30_000;

function parseAddress() {
  const [, path, query] = /^#?\/?([^?]*)\??(.*)$/s.exec(location.hash) ?? [];
  const decode = (/** @type {string} */ segment) => {
    try {
      return decodeURIComponent(segment);
    } catch {
      return segment;
    }
  };
  return { segments: path.replace(/\/$/, "").split("/").map(decode), query: new URLSearchParams(query) };
}

/** @param {string[]} segments */
function findSection(segments) {
  return SECTIONS.find(({ segment }) => segment === segments[0]);
}

/** @param {Page} page */
async function renderSection(page) {
  const section = findSection(page.segments);
  if (!section) throw new ApiError(404, "The console has no page at this address.");
  if (!isAllowed(section)) throw missingRoleError(section.roles);
  const { render } = await loadPage(section.module, page.signal);
  page.signal.throwIfAborted();
  await render(page);
}

/**
 * @param {unknown} error
 * @param {() => unknown} retry
 */
function errorPage(error, retry) {
  const status = error instanceof ApiError ? error.status : 0;
  const title = { 403: "Not allowed", 404: "Not found" }[status] ?? "Cannot show this page";
  const actions = [button("Try again", retry), linkButton("Go to the home page", "#/")];
  return [pageHeader(title), card({}, emptyState("warning", errorText(error), null, actions))];
}

restoreTheme();
followOtherTabs();
const firstSection = findSection(parseAddress().segments);
if (firstSection) preloadFirstPage(firstSection.module);
// The roles may have changed since the last load.
if (!currentLogin() || !(await renewLogin())) await showLoginPage();
const shell = createShell();

let currentPage = new AbortController();
/** @type {(() => unknown) | null} Renders the page again, if it failed. */
let retryPage = null;
let isReachable = true;

/** @param {boolean} isNavigation Whether the user has just opened the page, as opposed to a reload of its data. */
async function showPage(isNavigation) {
  currentPage.abort();
  if (!currentLogin()) return;
  currentPage = new AbortController();
  const { signal } = currentPage;
  const address = parseAddress();
  const root = h("div", { class: "stack page" });
  const reload = async () => (signal.aborted ? undefined : showPage(false));
  retryPage = null;
  shell.markCurrent(address.segments[0]);
  shell.main.ariaBusy = "true";
  if (isNavigation) {
    for (const dialog of document.querySelectorAll("dialog")) dialog.close();
    fill(shell.main, root);
    scrollTo(0, 0);
  } else {
    // The old content stays until the new content is complete, but its actions no longer work.
    shell.main.firstElementChild?.setAttribute("inert", "");
  }
  try {
    await renderSection({ ...address, root, signal, reload });
  } catch (error) {
    if (signal.aborted) return;
    if (!(error instanceof ApiError || error instanceof PageLoadError)) reportError(error);
    retryPage = error instanceof PageLoadError ? () => location.reload() : reload;
    fill(root, errorPage(error, retryPage));
  }
  if (signal.aborted) return;
  if (!isNavigation) fill(shell.main, root);
  shell.main.ariaBusy = null;
  const heading = root.querySelector("h1");
  document.title = `${heading?.textContent ?? "Console"} · Tidegate`;
  const hasFocus = isNavigation ? root.contains(document.activeElement) : document.activeElement !== document.body;
  /** @type {HTMLElement | null} */
  const first = root.querySelector("[autofocus]") ?? heading;
  if (!hasFocus) first?.focus({ preventScroll: true });
}

function probe() {
  return send("GET", "/health/live").catch(() => {});
}

hooks.onExpiredLogin = askForPassword;
hooks.onPasswordRequired = confirmWithPassword;
hooks.onLogout = () => currentPage.abort();
hooks.onRefusedRefresh = (error) => {
  shell.setRefusal(error);
  shell.showReachability(isReachable);
};
hooks.onReachability = (isNowReachable) => {
  if (isNowReachable === isReachable) return;
  isReachable = isNowReachable;
  shell.showReachability(isReachable);
  if (isReachable) retryPage?.();
};
const forever = new AbortController().signal;
every(PROBE_MS, forever, () => isReachable || probe());
// A hidden page also renews, or the user would be logged out after a short break.
setInterval(renewLoginIfDue, RENEWAL_CHECK_MS);
// Leaving a page cancels its requests, also those that nothing awaits yet. That is not an error.
addEventListener("unhandledrejection", (event) => {
  if (event.reason instanceof DOMException && event.reason.name === "AbortError") event.preventDefault();
});
addEventListener("hashchange", () => showPage(true));
await showPage(true);
