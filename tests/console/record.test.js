// The monthly record, on the screen and in print. The browser is in another time zone than the site.

import assert from "node:assert/strict";
import { test } from "node:test";

import { AWKWARD_TEXT, SIZES, actionsOn, checkPage, openConsole, startGateway, visit } from "./harness.js";

const HOUR_MS = 3_600_000;
const TOKYO_OFFSET_MS = 9 * HOUR_MS;
/** The latest complete July or January, which have 31 days. The last month is never the one of the readings. */
const now = new Date(Date.now() + TOKYO_OFFSET_MS);
const firstDay = Date.UTC(now.getUTCFullYear(), Math.floor((now.getUTCMonth() - 2) / 6) * 6);
const MONTH = new Date(firstDay).toISOString().slice(0, 7);
const VALUES = "value=fridge/temperature&value=fridge/door&consumption=meter/energy";

/** Readings every six hours. The fridge is too warm on the 3rd, and silent on the 5th. */
async function createHistory(gateway) {
  await gateway.api("PUT", "/tidegate/v1/site", {
    site: { timeZone: "Asia/Tokyo" },
    inputs: { site: { topic: "site/+", decoder: { plugin: "json", settings: { device: "{1}" } } } },
  });
  const create = async (externalId, name) => (await gateway.api("POST", "/inventory/managedObjects",
    { name, c8y_IsDevice: {}, externalIds: [{ type: "c8y_Serial", externalId }] })).id;
  const fridge = await create("fridge", "Fridge");
  const meter = await create("meter", AWKWARD_TEXT);
  const measurements = [];
  for (let hour = -6; hour < 31 * 24; hour += 6) {
    const time = new Date(firstDay - TOKYO_OFFSET_MS + hour * HOUR_MS).toISOString();
    const add = (id, type, value, unit) =>
      measurements.push({ source: { id }, type, time, [type]: { [type]: { value, unit } } });
    add(meter, "energy", 100 + hour / 2, "kWh");
    if (Math.floor(hour / 24) !== 4) add(fridge, "temperature", hour === 54 ? 9.5 : 4, "°C");
  }
  await gateway.api("POST", "/measurement/measurements", { measurements });
  await (await gateway.mqtt()).publishAsync("site/fridge", '{"door":true}', { qos: 1 });
  return { fridge, meter };
}

test("monthly record", async (t) => {
  const gateway = await startGateway(t);
  const { fridge, meter } = await createHistory(gateway);
  await gateway.addUser("reader", ["INVENTORY_READ", "MEASUREMENT_READ"]);
  const page = await openConsole(t, gateway,
    { user: "reader", address: `#/charts?${VALUES}`, timeZone: "America/Denver" });
  const { click, follow, label, see, seeCount } = actionsOn(page);
  const sheets = page.locator(".record-sheet");
  const address = () => new URL(page.url()).hash;
  const cells = (sheet, row) => sheets.nth(sheet).locator("tr").nth(row).locator("th, td").allTextContents();
  const format = (time, options) => new Date(time).toLocaleDateString("en-GB", { timeZone: "UTC", ...options });
  const seeMonth = (time) =>
    see(`Record of ${format(time, { month: "long", year: "numeric" })}, with days in Asia/Tokyo`);

  await t.test("a chart opens the last month, which stays in the address until another is picked", async () => {
    await follow("Monthly record");
    await seeMonth(Date.UTC(now.getUTCFullYear(), now.getUTCMonth() - 1));
    assert.equal(address(), `#/charts/record?${VALUES}`);
    await page.getByText("Limits", { exact: true }).press("Enter");
    // Only the temperature has fields for limits.
    await page.getByLabel("Lower limit").fill("-2.5");
    await label("Upper limit (°C)").fill("8");
    await page.keyboard.press("Enter");
    await see("Above 8 °C");
    assert.equal(address(), `#/charts/record?${VALUES}&above=8&above=&above=&below=-2.5&below=&below=`);
  });

  await t.test("the buttons change the month and keep the focus, and Back returns", async () => {
    await label("Month").fill(MONTH);
    await click("Previous month");
    await seeMonth(firstDay - 1);
    await page.keyboard.press("Tab");
    await page.keyboard.press("Enter");
    await seeMonth(firstDay);
    await page.keyboard.press("Enter");
    await seeMonth(firstDay + 31 * 24 * HOUR_MS);
    await page.goBack();
    await seeMonth(firstDay);
    assert.equal(await label("Upper limit (°C)").inputValue(), "8");
  });

  await t.test("the tables have the site's days, with gaps, excursions and consumption", async () => {
    assert.deepEqual(await cells(0, 0),
      ["Day", "Minimum (°C)", "Mean (°C)", "Maximum (°C)", "Readings", "Below -2.5 °C", "Above 8 °C"]);
    assert.equal((await cells(0, 1))[0], format(firstDay, { weekday: "short", day: "numeric", month: "short" }));
    const marked = await sheets.first().locator("td:has(.badge)").allTextContents();
    assert.match(marked.join(), /^\w+,? 3 \w+Beyond limit,\w+,? 5 \w+No readings$/);
    assert.deepEqual((await cells(0, 32)).slice(0, 5), ["Month", "4.00", "4.04", "9.50", "120"]);
    await see("There are no readings on 1 day.", sheets.first());
    await see(/Made on \d{4}-\d\d-\d\d \d\d:\d\d from fridge\/temperature/, sheets.first());
    assert.deepEqual((await cells(2, 0)).slice(1), ["Consumption (kWh)", "Last (kWh)", "Readings"]);
    assert.equal((await cells(2, 32))[1], "372");
    await see("<img src=x", sheets.last().getByRole("heading"));
    await checkPage(page, "record");
  });

  await t.test("on a phone, the days stay rows", async () => {
    await page.setViewportSize(SIZES.phone);
    const tops = await page.locator("tbody tr").first().locator("td")
      .evaluateAll((all) => all.map((cell) => cell.getBoundingClientRect().top));
    assert.equal(new Set(tops).size, 1);
    await page.setViewportSize(SIZES.desktop);
  });

  await t.test("print has one light page for each value, and no controls", async () => {
    // Marks, long times on each day, and the column and notes about gaps need the most space.
    await gateway.api("PUT", "/tidegate/v1/device-settings/fridge", { values: { temperature: { maxAge: "190m" } } });
    await visit(page, `#/charts/record?${VALUES}&month=${MONTH}&above=1&below=20`);
    await page.evaluate(() => (window.print = () => (window.hasPrinted = true)));
    await click("Print");
    assert.ok(await page.evaluate(() => window.hasPrinted));
    await click("Switch the theme");
    await page.emulateMedia({ media: "print" });
    assert.equal(await page.locator(":root[data-theme=dark]").evaluate((root) => getComputedStyle(root).colorScheme),
      "light");
    assert.equal(await page.locator(":is(a, button, input):visible").count(), 0);
    for (const format of ["A4", "Letter"]) {
      const pdf = await page.pdf({ format });
      assert.equal(pdf.toString("latin1").match(/\/Type \/Page\b/g).length, 3, format);
    }
    await page.emulateMedia({ media: null });
  });

  await t.test("a device's history opens the record of its values", async () => {
    await visit(page, `#/devices/${fridge}`);
    await follow("Monthly record");
    await see("Fridge: Temperature", sheets);
  });

  await t.test("a future month is reported once, and a refused value or deleted device hides no other", async () => {
    await visit(page, `#/charts/record?${VALUES}&month=2999-01`);
    await see("has not begun");
    await seeCount("main [role=alert]", 1);
    assert.ok(await page.getByRole("button", { name: "Print" }).isDisabled());
    await gateway.api("DELETE", `/inventory/managedObjects/${meter}`);
    await visit(page, `#/charts/record?${VALUES}&above=&above=1`);
    await see("meter: There is no such device.");
    await see(/Fridge: Door: .*is not a number/);
    await seeCount(".record-sheet", 1);
  });
});
