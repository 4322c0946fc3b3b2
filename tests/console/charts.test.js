// The Charts page, and pinned charts. The browser is in another time zone than the site.

import assert from "node:assert/strict";
import fs from "node:fs";
import { test } from "node:test";

import { AWKWARD_TEXT, actionsOn, checkPage, eventually, openConsole, startGateway, visit } from "./harness.js";

const HOUR_MS = 3_600_000;
/** A midnight in Tokyo, five or six days ago. */
const START = new Date().setUTCHours(15 - 6 * 24, 0, 0, 0);
const timeAt = (hours) => new Date(START + hours * HOUR_MS).toISOString().replace(".000", "");
const FOUR_DAYS = `from=${timeAt(0)}&to=${timeAt(96)}`;

/** Four days of hourly readings. The sensor is silent on the third, and the fan runs on the second. */
async function createHistory(gateway) {
  await gateway.api("PUT", "/tidegate/v1/site", {
    site: { timeZone: "Asia/Tokyo" },
    devices: { gas: { values: { pulses: { class: "counter", unit: "L" } } } },
    inputs: { site: { topic: "site/+", decoder: { plugin: "json", settings: { device: "{1}" } } } },
    rules: { door: { values: { open: "shed/open" }, when: "open", then: [{ publish: "bell", payload: "ring" }] } },
  });
  const create = async (externalId, name) => (await gateway.api("POST", "/inventory/managedObjects",
    { name, c8y_IsDevice: {}, externalIds: [{ type: "c8y_Serial", externalId }] })).id;
  const inside = await create("inside", "Inside");
  const fan = await create("fan", AWKWARD_TEXT);
  const reading = (id, hours, name, value, unit) =>
    ({ source: { id }, type: name, time: timeAt(hours), [name]: { [name]: { value, unit } } });
  const measurements = [[-5, 0], [24, 1], [48, 0]].map(([hours, state]) => reading(fan, hours, "state", state));
  measurements.push(reading(inside, 10.01, "temperature", 35, "°C"));
  for (let hour = -1; hour < 96; hour++) {
    measurements.push(reading(fan, hour, "energy", 100 + hour / 2, "kWh"));
    if (hour < 48 || hour >= 72) measurements.push(reading(inside, hour, "temperature", 20, "°C"));
  }
  const gas = await create("gas", "Gas");
  for (const [hour, count] of [2400, 2400.5, 4200.5, 2401, 2401.5, 9000].entries()) {
    measurements.push(reading(gas, hour, "pulses", count));
  }
  await gateway.api("POST", "/measurement/measurements", { measurements });
  const alarm = { source: { id: inside }, type: "heat", severity: "MAJOR", text: AWKWARD_TEXT, time: timeAt(10) };
  await gateway.api("POST", "/alarm/alarms", alarm);
  await (await gateway.mqtt()).publishAsync("site/shed", '{"open":true,"mode":"eco","m/s":3}', { qos: 1 });
  await eventually("the rule has fired", async () =>
    (await gateway.api("GET", "/tidegate/v1/firings?value=shed/open")).firings.length > 0);
}

test("charts", async (t) => {
  const gateway = await startGateway(t);
  await createHistory(gateway);
  const page = await openConsole(t, gateway, { address: `#/charts?${FOUR_DAYS}`, timeZone: "America/Denver" });
  const { click, confirm, follow, label, see, seeCount, seeToast } = actionsOn(page);
  const plot = page.locator(".chart-plot").first();
  const parts = async (selector) => (await page.locator(selector).first().getAttribute("d")).match(/M/g).length;
  const address = () => new URL(page.url()).hash;
  async function seeHours(...expected) {
    const hours = (name) => Math.round((Date.parse(new URLSearchParams(address()).get(name)) - START) / HOUR_MS);
    await eventually(`the hours are ${expected}`, () => ["from", "to"].map(hours).join() === expected.join());
    await page.locator(".chart-stack:not([aria-busy]) .chart").first().waitFor();
  }

  await t.test("chosen values become a line with a band and a gap, steps, and bars of local days", async () => {
    for (const text of ["inside temp", "state", "energy"]) {
      await click("Add a value");
      await label("Search devices and values").fill(text);
      await seeCount(".value-picker .button", 1);
      await page.locator(".value-picker .button").click();
    }
    for (const summary of ["48 kWh in total", "20 to 35 °C", "25 % on", "Times in Asia/Tokyo"]) await see(summary);
    assert.equal(address(), `#/charts?value=inside/temperature&value=fan/state&consumption=fan/energy&${FOUR_DAYS}`);
    const counts = await Promise.all([".chart-line", ".chart-band", ".chart-bars", ".chart-mark.bad"].map(parts));
    assert.deepEqual(counts, [2, 1, 4, 1]);
    assert.match(await page.locator(".chart-x span").first().evaluate((span) => span.style.left + span.innerText),
      /^0%\d+ \w+$/);
    await checkPage(page, "charts");
    await plot.press("Home");
    await see(/0:00.*20 °C.*Off.*12 kWh/, page.locator(".chart-tip"));
    await click("1 alarm");
    await see(/Alarm of Inside.*10:00:00/, page.getByRole("dialog"));
    await confirm("Close");
  });

  await t.test("the mouse, a finger, keys and dates zoom, and Back returns", async () => {
    await plot.scrollIntoViewIfNeeded();
    const pointAt = async (share) => {
      const { x, y, width } = await plot.boundingBox();
      return { x: x + share * width, y: y + 20 };
    };
    for (const [share, action] of [[0.75, "down"], [0.25, "up"]]) {
      await page.mouse.move(...Object.values(await pointAt(share)));
      await page.mouse[action]();
    }
    await seeHours(24, 72);
    const session = await page.context().newCDPSession(page);
    for (const [type, share] of [["touchStart", 0.25], ["touchMove", 0.5], ["touchEnd"]]) {
      await session.send("Input.dispatchTouchEvent", { type, touchPoints: share ? [await pointAt(share)] : [] });
    }
    await seeHours(36, 48);
    await plot.press("Escape");
    await page.keyboard.press("-");
    await seeHours(30, 54);
    await page.getByRole("button", { name: "Choose dates" }).click();
    await label("From").fill(timeAt(9).slice(0, 16));
    await confirm("Show");
    await seeHours(0, 54);
    await page.evaluate(() => history.go(-4));
    await see("48 kWh in total");
  });

  await t.test("the data is saved as CSV, with and without access to files", async () => {
    const whole = address();
    await visit(page, whole.replace(FOUR_DAYS, `per=day&from=${timeAt(5)}&to=${timeAt(90)}`));
    await seeHours(5, 90);
    await see("42.5 kWh in total");
    await page.evaluate(() => (window.showSaveFilePicker = undefined));
    await click("Download CSV");
    const [download] = await Promise.all([page.waitForEvent("download"), confirm("Download")]);
    const days = fs.readFileSync(await download.path(), "utf8").trim().split(/\r?\n/);
    assert.deepEqual(days.map((line) => line.split(",").at(-1)), ["fan/energy", "9.5", "12", "12", "9"]);

    await visit(page, whole);
    await seeHours(0, 96);
    await page.evaluate(async () => {
      window.file = await (await navigator.storage.getDirectory()).getFileHandle("saved", { create: true });
      window.showSaveFilePicker = async () => window.file;
    });
    await click("Download CSV");
    await label("Rows").selectOption("Every reading");
    await confirm("Download");
    await seeCount("dialog", 0);
    const readings = await page.evaluate(async () => (await window.file.getFile()).text());
    assert.equal(readings.trim().split("\n").length, 1 + 97);
  });

  await t.test("a chart of all stored time is pinned, opened and unpinned", async () => {
    await label("Time range").selectOption("all");
    await click("Pin to Home");
    await label("Title").fill(AWKWARD_TEXT);
    await confirm("Pin");
    await seeToast("Pinned");
    const pinned = address();
    await visit(page, "#/");
    await see("48 kWh in total");
    await checkPage(page, "home-chart");
    await page.locator(".home-charts h2 a").click();
    assert.equal(address(), pinned);
    await visit(page, "#/charts");
    await page.locator(".charts-pinned a").click();
    assert.equal(address(), pinned);
    await visit(page, "#/");
    await click(`Unpin ${AWKWARD_TEXT}`);
    await confirm("Unpin");
    await seeCount(".chart", 0);
  });

  await t.test("a device leads here, and the page says what it cannot show", async () => {
    await visit(page, `#/devices/${(await gateway.api("GET", "/tidegate/v1/devices/shed")).objectId}`);
    await follow("Open in Charts");
    await see("1 rule firing");
    await see("100 % on");
    await page.route(/v1\/firings/, (route) => route.fulfill({ json: { firings: [], incompleteUntil: timeAt(0) } }));
    await visit(page, `${address()}&value=shed/mode&value=shed/typo&value=nobody/x&per=eon`);
    for (const text of ["nobody: There is no such device", "shed: Typo: ", "ignored: per", "Not all rule firings"]) {
      await see(text);
    }
    await seeCount(".chart", 3);
    await see("eco", page.locator(".chart-y"));
  });

  await t.test("a counter starts as bars without its spike, and a notice names what is not counted", async () => {
    await visit(page, `#/charts?value=inside/temperature&${FOUR_DAYS}`);
    await click("Add a value");
    await label("Search devices and values").fill("pulses");
    await seeCount(".value-picker .button", 1);
    await page.locator(".value-picker .button").click();
    await see("1.5 L in total");
    await see(/Gas: Pulses .*the jump from 2401.5 to 9000 is not counted/);
  });
});
