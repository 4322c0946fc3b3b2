// Drives the console in headless Chromium: `node --test tests/console/*.test.js`. `.ci/run` installs and sets what the
// tests need:
//
// - `chromium`, `certutil` and `openssl` on the path. `chromium-headless-shell` is optional, and nearly halves the time.
// - `TEST_BINARY`: the gateway.
// - `TIDEGATE_NODE_MODULES`: a directory with playwright-core, axe-core and mqtt.
// - `TIDEGATE_PYTHON`: a Python with asyncua.
// - `TIDEGATE_COMPILED_PLUGINS` (optional): a plugin cache to start from, such as `target/tmp/compiled-plugins`.
//
// For work on the pages:
//
// - `CONSOLE_FROM_DISK=1` uses the files in `gateway/console` instead of those in the binary, which saves a rebuild.
// - `CONSOLE_SCREENSHOTS=DIRECTORY` saves each checked page at phone and desktop width, in both themes.
// - `CONSOLE_TIMEOUT_MS` shortens the wait for a condition that never holds.

import assert from "node:assert/strict";
import { execFileSync } from "node:child_process";
import path from "node:path";
import { after } from "node:test";

import { PASSWORD, TIMEOUT_MS, eventually, require } from "./gateway.js";

export { ALLOW_LOOPBACK, PASSWORD, eventually, startEndpoint, startGateway } from "./gateway.js";

/** Markup, quotes and right-to-left text, for use in names, topics, payloads and errors. It has no `/`, `+` or `#`. */
export const AWKWARD_TEXT = `<img src=x onerror=alert(1)> "a" 'b' &amp; \u05e9\u05dc\u05d5\u05dd \u202egnp.exe`;

export const SIZES = { phone: { width: 390, height: 844 }, desktop: { width: 1360, height: 900 } };
export const SOURCES = new URL("../../gateway/console/", import.meta.url).pathname;

let browser;
after(async () => (await browser)?.close());

/** `localNames` resolve to 127.0.0.1. The headless shell is Chromium's engine without the browser's own interface. */
export function launchBrowser({ env = {}, localNames = [], program = "chromium-headless-shell" } = {}) {
  const rules = [...localNames.map((name) => `MAP ${name} 127.0.0.1`), "MAP * ~NOTFOUND", "EXCLUDE 127.0.0.1"];
  const findProgram = `command -v ${program} || command -v chromium`;
  return require("playwright-core").chromium.launch({
    executablePath: execFileSync("sh", ["-c", findProgram], { encoding: "utf8" }).trim(),
    // The browser must contact nothing but the gateway.
    args: ["--no-proxy-server", `--host-resolver-rules=${rules.join(", ")}`],
    env: { ...process.env, ...env, DBUS_SYSTEM_BUS_ADDRESS: "disabled:", DBUS_SESSION_BUS_ADDRESS: "disabled:" },
  });
}

async function serveFromDisk(context, gateway) {
  const policy = (await fetch(`${gateway.url}/console/`)).headers.get("content-security-policy");
  await context.route(`${gateway.url}/console/**`, (route) => {
    const name = new URL(route.request().url()).pathname.replace("/console/", "") || "index.html";
    return route.fulfill({ path: SOURCES + name, headers: policy ? { "content-security-policy": policy } : {} });
  });
}

/** Runs in the page. Toasts vanish after some seconds, so a slow test would miss them. */
function recordToasts() {
  window.toastTexts = [];
  new MutationObserver((changes) => {
    const added = changes.flatMap(({ target, addedNodes }) => (target.className === "toasts" ? [...addedNodes] : []));
    window.toastTexts.push(...added.map((toast) => toast.textContent));
  }).observe(document, { childList: true, subtree: true });
}

/** What must never happen on a page: script errors, policy violations, and requests to other hosts. */
const problemsByPage = new WeakMap();

/** Opens the console without logging in, and returns a Playwright page. */
export async function openLoginPage(t, gateway, address = "#/", timezoneId = undefined) {
  browser ??= launchBrowser();
  const options = { viewport: SIZES.desktop, reducedMotion: "reduce", locale: "en-GB", timezoneId };
  const context = await (await browser).newContext(options);
  context.setDefaultTimeout(TIMEOUT_MS);
  if (process.env.CONSOLE_FROM_DISK) await serveFromDisk(context, gateway);
  await context.addInitScript(recordToasts);
  const page = await context.newPage();
  const problems = [];
  problemsByPage.set(page, problems);
  const report = (problem) => {
    problems.push(problem);
    t.diagnostic(problem);
  };
  page.on("pageerror", (error) => report(`script error: ${error.stack}`));
  page.on("console", (message) => /Content Security Policy|Trusted/.test(message.text()) && report(message.text()));
  page.on("request", (request) => {
    if (new URL(request.url()).origin !== gateway.url) report(`request to ${request.url()}`);
  });
  t.after(() => context.close());
  await page.goto(`${gateway.url}/console/${address}`);
  return page;
}

/** Opens the console, logs in, and returns a Playwright page. */
export async function openConsole(t, gateway, { user = "admin", address = "#/", timeZone } = {}) {
  const page = await openLoginPage(t, gateway, address, timeZone);
  await page.getByLabel("User").fill(user);
  await page.getByLabel("Password").fill(PASSWORD);
  await page.keyboard.press("Enter");
  await page.locator("main:not([aria-busy]) .page h1").waitFor();
  return page;
}

/** Opens another page of the console, and waits until it is rendered. */
export async function visit(page, address) {
  await page.evaluate((hash) => new Promise((resolve) => {
    addEventListener("hashchange", () => resolve(), { once: true });
    const previous = location.hash;
    location.hash = hash;
    if (location.hash === previous) dispatchEvent(new Event("hashchange"));
  }), address);
  await page.locator("main:not([aria-busy]) .page h1").waitFor();
}

/** What a user does on a page. The checks wait until their condition holds. */
export function actionsOn(page) {
  const click = (name, scope = page) => scope.getByRole("button", { name, exact: true }).click();
  const seeCount = (selector, count) =>
    eventually(`there are ${count} of ${selector}`, async () => (await page.locator(selector).count()) === count);
  return {
    click,
    confirm: (name) => click(name, page.getByRole("dialog")),
    follow: (name) => page.getByRole("main").getByRole("link", { name }).first().click(),
    label: (text) => page.getByLabel(text, { exact: true }),
    row: (text) => page.locator("tbody tr", { hasText: text }),
    see: (text, scope = page) => scope.getByText(text).first().waitFor(),
    seeCount,
    seePage: (name) => page.getByRole("heading", { level: 1, name, exact: true }).waitFor(),
    seeRows: (count) => seeCount("tbody tr", count),
    seeToast: (text) => eventually(`a toast has said "${text}"`, () =>
      page.evaluate((text) => window.toastTexts.some((toast) => toast.includes(text)), text)),
  };
}

async function accessibilityFindings(page, options) {
  if (!(await page.evaluate(() => "axe" in window))) await page.evaluate(require("axe-core").source);
  const violations = await page.evaluate(async (options) => (await window.axe.run(options)).violations, options);
  return violations.flatMap(({ id, nodes }) => nodes.map((node) => `${id}: ${node.html} ${node.failureSummary}`));
}

async function saveScreenshot(page, file) {
  // Toasts and the sticky header would cover the middle of a long page.
  await page.evaluate(() => {
    document.querySelector(".toasts")?.replaceChildren();
    scrollTo(0, 0);
  });
  await page.screenshot({ path: file, fullPage: true });
}

/**
 * Checks the page as it is now: it has had no script error, it has parsed no `AWKWARD_TEXT` as markup, axe-core finds
 * nothing on a light desktop or a dark phone, and nothing is wider than the screen. `name` names the screenshots.
 */
export async function checkPage(page, name) {
  assert.equal(await page.locator("img[src=x]").count(), 0, `${name}: text was parsed as markup`);
  const directory = process.env.CONSOLE_SCREENSHOTS;
  const onlyForScreenshots = directory ? [["phone", "light"], ["desktop", "dark"]] : [];
  for (const [size, colorScheme] of [["phone", "dark"], ...onlyForScreenshots, ["desktop", "light"]]) {
    await page.setViewportSize(SIZES[size]);
    await page.emulateMedia({ colorScheme });
    const fileName = `${name}-${size}-${colorScheme}.png`;
    if (directory) await saveScreenshot(page, path.join(directory, fileName));
    if ((size === "phone") !== (colorScheme === "dark")) continue;
    const findings = await accessibilityFindings(page, { resultTypes: ["violations"], preload: false });
    assert.deepEqual(findings, [], `${name}, ${size}`);
    const overflow = await page.evaluate(() => document.documentElement.scrollWidth - innerWidth);
    assert.ok(overflow <= 0, `${name} is ${overflow} pixels wider than the ${size}`);
  }
  assert.deepEqual(problemsByPage.get(page), [], name);
}
