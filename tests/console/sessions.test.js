// Logins that tabs share, and "Keep me logged in".

import assert from "node:assert/strict";
import { test } from "node:test";

import {
  AWKWARD_TEXT, PASSWORD, actionsOn, checkPage, eventually, openLoginPage, startGateway, visit,
} from "./harness.js";

const SESSIONS = "/tidegate/v1/sessions";

async function logIn(page, user, { stay = false } = {}) {
  await page.getByLabel("User", { exact: true }).fill(user);
  await page.getByLabel("Keep me logged in").setChecked(stay);
  await page.getByLabel("Password").fill(PASSWORD);
  await page.getByLabel("Password").press("Enter");
}

test("sessions", async (t) => {
  const gateway = await startGateway(t);
  await gateway.addUser("ann", []);
  const page = await openLoginPage(t, gateway, "#/sessions");
  const { click, confirm, row, see, seePage, seeRows } = actionsOn(page);
  const tab = await page.context().newPage();
  const inTab = actionsOn(tab);
  const sessionCount = async () => (await gateway.api("GET", SESSIONS)).sessions.length;
  const seeLoginPages = () => Promise.all([page, tab].map((each) => each.locator("main.login").waitFor()));
  const restart = async () => {
    await gateway.kill();
    await gateway.start();
  };

  await t.test("tabs share an ordinary login, which a restart ends", async () => {
    await logIn(page, "admin");
    await see("No sessions");
    await tab.goto(page.url());
    await inTab.seePage("Sessions");
    await restart();
    await see("Log in again");
    await tab.reload();
    await tab.locator("main.login").waitFor();
    await logIn(tab, "admin");
    await inTab.seePage("Sessions");
    await page.getByRole("dialog").waitFor({ state: "detached" });
    await click("Log out");
    await seeLoginPages();
  });

  await t.test("the form warns of plain HTTP, and names the way out if the session cannot be stored", async () => {
    await page.getByLabel("Keep me logged in").check();
    assert.ok(await page.getByText("not encrypted").isHidden());
    await page.addInitScript(() => Object.defineProperty(window, "isSecureContext", { value: false }));
    await page.reload();
    await page.getByLabel("Keep me logged in").check();
    await see("not encrypted");
    await checkPage(page, "login-plain-http");
    const full = { status: 507, json: { message: "The store is full." } };
    await page.route(`**${SESSIONS}`, (route) => route.fulfill(full), { times: 1 });
    await logIn(page, "admin", { stay: true });
    await see("The store is full. Try again without “Keep me logged in”.");
    await logIn(page, "admin");
    await inTab.seePage("Sessions");
    await click("Log out");
    await seeLoginPages();
  });

  await t.test("a session outlasts restarts, with open tabs and without", async () => {
    await logIn(page, "admin", { stay: true });
    await see("This browser");
    await inTab.seePage("Sessions");
    await tab.goto("about:blank");
    await restart();
    await gateway.api("POST", SESSIONS, { name: AWKWARD_TEXT });
    await seeRows(2);
    await page.goto("about:blank");
    await restart();
    await page.goto(`${gateway.url}/console/`);
    await seePage("Home");
    await page.getByRole("link", { name: "Sessions" }).click();
    await see("Chrome on Linux");
    await checkPage(page, "sessions");
    assert.deepEqual(await page.context().cookies(), []);
  });

  await t.test("an administrator ends another user's session", async (t) => {
    const phone = await openLoginPage(t, gateway, "#/sessions");
    await logIn(phone, "ann", { stay: true });
    await actionsOn(phone).seeRows(1);
    await seeRows(3);
    await page.locator("tbody tr", { has: page.getByText("ann", { exact: true }) }).getByRole("button").click();
    await confirm("End");
    await actionsOn(phone).see("Log in again");
    assert.ok(await phone.getByLabel("Keep me logged in").isChecked());
    await checkPage(phone, "login-again");
    await row("onerror").getByRole("button").click();
    await confirm("End");
    await seeRows(1);
  });

  await t.test("logging out ends the session in all tabs, also after its token has expired", async () => {
    await tab.goto(page.url());
    await inTab.seePage("Sessions");
    // These pages make no request that would replace the token.
    for (const each of [page, tab]) await visit(each, "#/nowhere");
    await restart();
    await inTab.click("Log out");
    await seeLoginPages();
    await eventually("the session has ended", async () => (await sessionCount()) === 0);
    assert.doesNotMatch(await page.evaluate(() => JSON.stringify({ ...localStorage })), /tgs_|token/);
  });
});
