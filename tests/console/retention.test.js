// Shows and changes how long history is kept.

import assert from "node:assert/strict";
import { DatabaseSync } from "node:sqlite";
import { test } from "node:test";

import { PASSWORD, actionsOn, checkPage, eventually, openConsole, startGateway, visit } from "./harness.js";

const MEASUREMENTS = "/measurement/measurements";

/** Stands in for the uptime that a forecast needs. */
function recordSixQuietHours(gateway) {
  using database = new DatabaseSync(`${gateway.directory}/data/tidegate.db`, { timeout: 5000 });
  database.exec("INSERT INTO meta(k, v) SELECT 'growth_' || value, 0 FROM json_each('[0,1,2,3,4,5]')");
}

test("an operator sees what the history takes, and shortens it only after a confirmation", async (t) => {
  const gateway = await startGateway(t);
  const { id } = await gateway.api("POST", "/inventory/managedObjects", { name: "inside", c8y_IsDevice: {} });
  const measurements = [300, 200, 3].map((days) =>
    ({ source: { id }, type: "t", time: new Date(Date.now() - days * 86_400_000), t: { t: { value: days } } }));
  await gateway.api("POST", MEASUREMENTS, { measurements });
  const headers = { authorization: `Basic ${Buffer.from(`admin:${PASSWORD}`).toString("base64")}` };
  await (await fetch(`http://${gateway.addresses.http}/tidegate/v1/compact`, { method: "POST", headers })).text();

  const page = await openConsole(t, gateway, { address: "#/system" });
  const { see, click, label, confirm } = actionsOn(page);
  await see("2 years; at least 60 days if space runs low");
  await see("Known after about six hours");
  recordSixQuietHours(gateway);
  await page.reload();
  await see("More than 20 years");
  await checkPage(page, "retention-disk");

  await visit(page, "#/settings");
  await see("Time zone and location");
  await see("Database size");
  await label("Days to keep").fill("100");
  await click("Save");
  await see("about 2 readings");
  await confirm("Cancel");
  assert.equal((await gateway.api("GET", "/tidegate/v1/retention")).setBy, "default");
  await click("Save");
  await confirm("Delete");
  await see("100 days");
  await eventually("the old readings are deleted", async () =>
    (await gateway.api("GET", MEASUREMENTS)).measurements.length === 1);

  await label("Days to keep").fill("");
  await click("Save");
  await see("2 years; at least 60 days");
  await checkPage(page, "retention-settings");
});
