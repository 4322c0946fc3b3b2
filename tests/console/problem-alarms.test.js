// The checkbox in the phone form that turns problems into alarms.

import assert from "node:assert/strict";
import { test } from "node:test";

import { ALLOW_LOOPBACK, actionsOn, checkPage, openConsole, startEndpoint, startGateway, visit } from "./harness.js";

const SETTINGS = "/tidegate/v1/site/settings";

test("the phone form turns problem alarms off and on", async (t) => {
  const [gateway, phone] = await Promise.all([startGateway(t, ALLOW_LOOPBACK), startEndpoint(t)]);
  await gateway.api("PUT", SETTINGS, { timeZone: "Asia/Tokyo" });
  const page = await openConsole(t, gateway);
  const { click, follow, label, seePage } = actionsOn(page);
  const box = page.getByLabel("Also send problems and offline devices");

  await visit(page, "#/outputs/new?kind=ntfy");
  const fields = { Name: "phone", Address: `${phone.url}/{token}`, "ntfy topic": "cellar" };
  for (const [name, text] of Object.entries(fields)) await label(name).fill(text);
  assert.equal(await box.isChecked(), true);
  await box.uncheck();
  await checkPage(page, "output-phone");
  await click("Create output");
  await seePage("phone");
  assert.deepEqual(await gateway.api("GET", SETTINGS), { timeZone: "Asia/Tokyo", problemAlarms: false });

  await follow("Edit");
  assert.equal(await box.isChecked(), false);
  await box.check();
  await click("Save");
  await seePage("phone");
  assert.deepEqual(await gateway.api("GET", SETTINGS), { timeZone: "Asia/Tokyo", problemAlarms: true });
});
