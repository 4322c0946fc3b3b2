// How the console's files reach the browser: on a slow link, during an outage, and across an upgrade.

import assert from "node:assert/strict";
import fs from "node:fs";
import path from "node:path";
import { test } from "node:test";

import { require } from "./gateway.js";
import { PASSWORD, SOURCES, actionsOn, checkPage, openConsole, startGateway, visit } from "./harness.js";

const MAX_OPEN_MS = 2000;
const LATENCY_MS = 50;
const BYTES_PER_SECOND = 10_000_000 / 8;
/** The connections that a browser opens to an HTTP/1.1 server. */
const CONNECTIONS = 6;

const read = (name) => fs.readFileSync(SOURCES + name, "utf8");
const namesIn = (file, pattern) => [...read(file).matchAll(pattern)].map(([, name]) => name);

function importsOf(name) {
  const { body } = require("acorn").parse(read(name), { ecmaVersion: "latest", sourceType: "module" });
  return body.filter(({ source }) => source).map(({ source }) => path.join(path.dirname(name), source.value));
}

/** The modules that `entry` needs, grouped by the round trip in which a browser discovers them. */
function importLevels(entry) {
  const levels = [];
  let level = [entry];
  while (level.length > 0) {
    levels.push(level);
    const known = levels.flat();
    level = [...new Set(level.flatMap(importsOf))].filter((name) => !known.includes(name));
  }
  return levels;
}

/** Opens Home in a new tab, on the slow link and without a cache. Returns the time, and the bytes for each URL. */
async function openOnSlowLink(context, gateway) {
  const page = await context.newPage();
  const devTools = await context.newCDPSession(page);
  await devTools.send("Network.enable");
  await devTools.send("Network.clearBrowserCache");
  await devTools.send("Network.emulateNetworkConditions",
    { offline: false, latency: LATENCY_MS, downloadThroughput: BYTES_PER_SECOND, uploadThroughput: BYTES_PER_SECOND });
  await page.goto(`${gateway.url}/console/`, { waitUntil: "commit" });
  const rendered = await page.waitForFunction(() => document.querySelector("main:not([aria-busy]) .home h1") && {
    elapsedMs: performance.now(),
    sizes: performance.getEntriesByType("resource").map(({ name, transferSize }) => [name, transferSize]),
  });
  const { elapsedMs, sizes } = await rendered.jsonValue();
  await page.close();
  return { elapsedMs, bytesByUrl: new Map(sizes) };
}

/** A pessimistic estimate: requests to the API never overlap, and each level of imports leaves the link idle. */
function estimateNetworkMs(bytesByUrl) {
  const files = [...bytesByUrl.keys()].filter((url) => url.includes("/console/")).length;
  const apiRequests = bytesByUrl.size - files;
  const stepsBeforeImports = ["connect", "index.html", "app.css"].length;
  const roundTrips = stepsBeforeImports + importLevels("pages/home.js").length + files / CONNECTIONS + apiRequests;
  const bytes = [...bytesByUrl.values()].reduce((sum, size) => sum + size);
  return roundTrips * LATENCY_MS + (1000 * bytes) / BYTES_PER_SECOND;
}

test("index.html preloads exactly the modules that app.js needs", () => {
  const preloaded = namesIn("index.html", /rel="modulepreload" href="(.*)"/g);
  assert.deepEqual(["app.js", ...preloaded].sort(), importLevels("app.js").flat().sort());
});

test("app.css imports every style sheet", () => {
  const sheets = fs.readdirSync(SOURCES, { recursive: true }).filter((name) => name.endsWith(".css"));
  assert.deepEqual(["app.css", ...namesIn("app.css", /@import "(.*)"/g)].sort(), sheets.sort());
});

test("loading pages", async (t) => {
  const gateway = await startGateway(t);
  await gateway.api("POST", "/inventory/managedObjects", { name: "boiler", c8y_IsDevice: {} });
  const page = await openConsole(t, gateway);
  const { click, see, seePage } = actionsOn(page);
  const loadedAt = () => page.evaluate(() => performance.timeOrigin);

  // The elapsed time depends on the machine's load, so it is only reported. The browser's requests do not.
  await t.test("the requests for Home fit into two seconds at 10 Mbit/s and 50 ms", async (t) => {
    const { elapsedMs, bytesByUrl } = await openOnSlowLink(page.context(), gateway);
    const networkMs = Math.round(estimateNetworkMs(bytesByUrl));
    t.diagnostic(`opened in ${Math.round(elapsedMs)} ms; ${bytesByUrl.size} requests, estimated at ${networkMs} ms`);
    assert.ok(bytesByUrl.get(`${gateway.url}/console/pages/home.js`) > 0, "the page did not come from the network");
    assert.ok(networkMs <= MAX_OPEN_MS, `${networkMs} ms for ${[...bytesByUrl.keys()].join(", ")}`);
  });

  await t.test("a page whose import failed opens at the next try", async () => {
    await page.route("**/pages/users.js", (route) => route.abort(), { times: 1 });
    await visit(page, "#/users");
    await see("The files of this page could not be loaded.");
    await checkPage(page, "failed-import");
    await click("Try again");
    await seePage("Users");
  });

  await t.test("a page that is first opened during an outage appears afterwards, without a reload", async () => {
    const before = await loadedAt();
    await gateway.kill();
    await visit(page, "#/bridges");
    await seePage("Cannot show this page");
    await gateway.start();
    await page.getByRole("dialog").getByLabel("Password").fill(PASSWORD);
    await page.keyboard.press("Enter");
    await seePage("Bridges");
    assert.equal(await loadedAt(), before);
  });

  await t.test("after an upgrade, the tab reloads once instead of mixing two versions", async () => {
    const before = await loadedAt();
    const headers = { "tidegate-console-version": "newer" };
    await page.route("**/console/", (route) =>
      (route.request().method() === "HEAD" ? route.fulfill({ headers }) : route.fallback()));
    await page.getByRole("link", { name: "Audit log" }).click();
    await seePage("Audit log");
    const after = await loadedAt();
    assert.notEqual(after, before);
    await visit(page, "#/plugins");
    await seePage("Plugins");
    assert.equal(await loadedAt(), after);
  });
});
