// The audit log.

import { test } from "node:test";

import { AWKWARD_TEXT, actionsOn, checkPage, openConsole, startGateway } from "./harness.js";

test("the audit log shows changes, with pages and filters", async (t) => {
  const gateway = await startGateway(t);
  const devices = Object.fromEntries(Array.from({ length: 25 }, (_, index) => [`pump${index}`, { area: "Cellar" }]));
  await gateway.api("PUT", "/tidegate/v1/site", { devices });
  await gateway.api("PUT", "/tidegate/v1/device-settings/pump7", { area: AWKWARD_TEXT });
  const page = await openConsole(t, gateway, { address: "#/audit" });
  const { click, see, seeRows } = actionsOn(page);
  await seeRows(25);
  await click("Next");
  await see("Create user admin");
  await checkPage(page, "audit-start");
  await page.getByLabel("Search").fill("pump7");
  await page.getByLabel("Search").press("Enter");
  await seeRows(2);
  await checkPage(page, "audit");
  await page.getByLabel("Action").selectOption("update");
  await seeRows(1);
  await page.reload();
  await seeRows(1);
  await see(AWKWARD_TEXT);
});
