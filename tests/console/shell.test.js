// What all pages share: logins, roles, the live connection, and an unreachable gateway.

import assert from "node:assert/strict";
import fs from "node:fs";
import { test } from "node:test";

import {
  AWKWARD_TEXT, PASSWORD, actionsOn, checkPage, eventually, openConsole, openLoginPage, startGateway, visit,
} from "./harness.js";

const OPENAPI = JSON.parse(fs.readFileSync(new URL("../../docs/openapi.json", import.meta.url)));
const DOCUMENTED = Object.keys(OPENAPI.paths).map((path) => new RegExp(`^${path.replace(/\{.*?\}/g, "[^/]+")}$`));

const pageLinks = (page) => page.getByRole("navigation", { name: "Pages" }).locator("a");

/** Opens each page of the navigation. Returns the requests that failed or are not documented. */
async function visitAll(page) {
  const problems = [];
  page.on("response", (response) => {
    const { pathname } = new URL(response.url());
    const isKnown = pathname.startsWith("/console/") || DOCUMENTED.some((pattern) => pattern.test(pathname));
    if (!isKnown || response.status() >= 400) problems.push(`${response.status()} ${pathname}`);
  });
  for (const { hash, textContent } of await pageLinks(page).evaluateAll((links) =>
    links.map(({ hash, textContent }) => ({ hash, textContent })))) {
    await visit(page, hash);
    assert.doesNotMatch(await page.title(), /^(Not |Cannot)/, textContent);
  }
  return problems;
}

test("the shell", async (t) => {
  const gateway = await startGateway(t);
  const page = await openLoginPage(t, gateway);
  const { click, label, see } = actionsOn(page);
  const token = () => page.evaluate(() => JSON.parse(localStorage.getItem("tidegate:login:/")).token);
  const statusWith = async (token) =>
    (await fetch(`${gateway.url}/user/currentUser`, { headers: { Authorization: `Bearer ${token}` } })).status;

  await t.test("the root leads to the login, which works by keyboard and keeps no password", async () => {
    await page.goto(gateway.url);
    await page.getByLabel("User").waitFor();
    await page.keyboard.type("admin");
    await page.keyboard.press("Tab");
    await page.keyboard.type("wrong password\n");
    await see("The user or the password is wrong.", page.getByRole("alert"));
    await checkPage(page, "login");
    await page.getByLabel("Password").fill(PASSWORD);
    await page.keyboard.press("Enter");
    await page.getByRole("heading", { name: "Home" }).waitFor();
    const stored = await page.evaluate(() => JSON.stringify([{ ...sessionStorage }, { ...localStorage }]));
    assert.ok(!stored.includes(PASSWORD) && !stored.includes(btoa(`admin:${PASSWORD}`)), stored);
  });

  await t.test("every page opens, with documented routes only", async () => {
    assert.equal(await pageLinks(page).count(), 21);
    const folded = await pageLinks(page).filter({ visible: false }).allTextContents();
    assert.deepEqual(folded, ["Registrations", "Streams", "NGSI-LD"]);
    assert.deepEqual(await visitAll(page), []);
    await visit(page, `#/${encodeURIComponent(AWKWARD_TEXT)}`);
    await checkPage(page, "not-found");
  });

  await t.test("there is one live connection, and none while the page is hidden", async () => {
    const open = new Set();
    page.on("request", (request) => request.url().includes("/v1/live") && open.add(request));
    for (const event of ["requestfailed", "requestfinished"]) page.on(event, (request) => open.delete(request));
    const setHidden = (value) => page.evaluate((value) => {
      Object.defineProperty(document, "hidden", { value, configurable: true });
      document.dispatchEvent(new Event("visibilitychange"));
    }, value);
    await visit(page, "#/explorer");
    await visit(page, "#/system");
    await eventually("only the overview is live", () => open.size === 1 && [...open][0].url().includes("overview"));
    await setHidden(true);
    await eventually("the connection is closed", () => open.size === 0);
    await setHidden(false);
    await eventually("it is open again", () => open.size === 1);
  });

  await t.test("an edit survives an outage and a new login", async () => {
    await visit(page, "#/subscriptions/new");
    await label("Name").fill("kept");
    await gateway.kill();
    await click("Create subscription");
    await see("This page shows old data");
    await checkPage(page, "unreachable");
    await gateway.start();
    await page.getByText("This page shows old data").waitFor({ state: "detached" });
    await click("Create subscription");
    await page.getByRole("dialog").getByLabel("Password").fill(PASSWORD);
    await page.keyboard.press("Enter");
    await page.getByRole("heading", { name: "kept" }).waitFor();
  });

  await t.test("the chosen theme outlasts a reload", async () => {
    await click("Switch the theme");
    await page.reload();
    await page.getByRole("heading", { name: "kept" }).waitFor();
    assert.equal(await page.evaluate(() => getComputedStyle(document.body).backgroundColor), "rgb(13, 20, 25)");
  });

  await t.test("logging out revokes the token", async () => {
    const oldToken = await token();
    assert.equal(await statusWith(oldToken), 200);
    await click("Log out");
    await page.getByLabel("User").waitFor();
    assert.equal(await statusWith(oldToken), 401);
  });

  await t.test("a read-only user gets only the pages that work, and can log out of a frozen gateway", async (t) => {
    const { roles } = await gateway.api("GET", "/user/roles?pageSize=100");
    await gateway.addUser("reader", roles.flatMap(({ id }) => /^ROLE_(.*_READ)$/.exec(id)?.[1] ?? []));
    const reader = await openConsole(t, gateway, { user: "reader" });
    assert.deepEqual(await pageLinks(reader).allTextContents(),
      ["Home", "Devices", "Charts", "Alarms", "Rules", "Inputs", "Outputs", "Queues", "Bridges", "Plugins", "System",
        "Sites", "Audit log", "Registrations", "NGSI-LD"]);
    assert.deepEqual(await visitAll(reader), []);
    await visit(reader, "#/subscriptions");
    await reader.getByText("This page needs ROLE_NOTIFICATION_2_ADMIN").waitFor();

    await gateway.api("PUT", "/user/edge/users/reader", { roles: ["ROLE_INVENTORY_READ"] });
    await reader.reload();
    await reader.getByText("This page needs").waitFor();
    assert.deepEqual(await pageLinks(reader).allTextContents(), ["Home", "Devices", "System", "NGSI-LD"]);

    gateway.process.kill("SIGSTOP");
    await click("Log out", reader);
    assert.equal(await reader.evaluate(() => sessionStorage.length + localStorage.length), 0);
    await reader.getByLabel("User").waitFor();
    gateway.process.kill("SIGCONT");
    await reader.getByLabel("User").fill("reader");
    await reader.getByLabel("Password").fill(PASSWORD);
    await reader.keyboard.press("Enter");
    await reader.getByText("This page needs").waitFor();
  });
});
