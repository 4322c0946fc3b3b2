// Deleting readings in a chart, and removing a value on a device's page.

import assert from "node:assert/strict";
import { test } from "node:test";

import { AWKWARD_TEXT, actionsOn, checkPage, openConsole, startGateway, visit } from "./harness.js";

const HOUR_MS = 3_600_000;
/** A midnight in Tokyo, five or six days ago. */
const START = new Date().setUTCHours(15 - 6 * 24, 0, 0, 0);
const timeAt = (hours) => new Date(START + hours * HOUR_MS).toISOString();

test("mending", async (t) => {
  const gateway = await startGateway(t);
  await gateway.api("PUT", "/tidegate/v1/site/settings", { timeZone: "Asia/Tokyo" });
  const { id } = await gateway.api("POST", "/inventory/managedObjects",
    { name: AWKWARD_TEXT, c8y_IsDevice: {}, externalIds: [{ type: "c8y_Serial", externalId: "freezer" }] });
  const wrong = { 0: 85, 60: 999, 180: 127, 181: 127 };
  const measurements = Array.from({ length: 240 }, (_, index) => ({
    source: { id }, type: "t", time: timeAt(index / 10),
    temperature: { temperature: { value: wrong[index] ?? -18, unit: "°C" } }, "m/s": { "m/s": { value: 1 } },
  }));
  await gateway.api("POST", "/measurement/measurements", { measurements });
  const address = `#/charts?value=freezer/temperature&from=${timeAt(0)}&to=${timeAt(24)}`;
  const page = await openConsole(t, gateway, { address, timeZone: "America/Denver" });
  const { click, confirm, label, see, seeCount, seeToast } = actionsOn(page);
  const plot = page.locator(".chart-plot");

  await t.test("a double click offers the readings nearby, and one of them is deleted", async () => {
    await see("-18 to 999 °C");
    await plot.dblclick({ position: { x: (await plot.boundingBox()).width / 4, y: 20 } });
    await see(/This deletes \d readings/);
    await page.getByRole("button", { name: /^Only this: 999 °C from .*6:00:00/ }).click();
    await confirm("Delete 1 reading");
    await seeToast("Deleted 1 reading.");
    await see("-18 to 127 °C");
  });

  await t.test("the shown range is narrowed by a number, and an edit voids the preview", async () => {
    await click("Delete readings");
    await see("This deletes 239 readings");
    await checkPage(page, "delete-readings");
    await label("Only above").fill("100");
    await seeCount("dialog .danger", 0);
    await label("Only above").press("Enter");
    await confirm("Delete 2 readings");
    await see("-18 to 85 °C");
  });

  await t.test("keys alone delete a reading", async () => {
    await plot.press("Home");
    await plot.press("Delete");
    await see("This deletes 2 readings");
    await page.getByRole("button", { name: /^Only this: 85 °C/ }).press("Enter");
    await see("This deletes 1 reading for good");
    for (const key of ["Tab", "Enter"]) await page.keyboard.press(key);
    await seeCount("dialog", 0);
    await see(/^-18 °C$/, page.locator(".chart-legend"));
  });

  await t.test("a value is removed on the device's page", async () => {
    await visit(page, `#/devices/${id}`);
    await click("Remove a value");
    await label("Value").selectOption("m/s");
    await see("This deletes 240 readings");
    await checkPage(page, "remove-value");
    await confirm("Remove the value");
    await seeToast("Removed the value with 240 readings.");
    await seeCount(".devices-tiles .stat", 1);
    assert.deepEqual(Object.keys((await gateway.api("GET", "/tidegate/v1/devices/freezer")).values), ["temperature"]);
  });
});
