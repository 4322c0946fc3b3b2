// The first page: devices with their values and switches, what needs attention, and pins.

import assert from "node:assert/strict";
import { test } from "node:test";

import { playDevice } from "./greenhouse.js";
import { AWKWARD_TEXT, actionsOn, checkPage, eventually, openConsole, startGateway, visit } from "./harness.js";

/** A sensor that announces itself, and whose only state is retained. */
async function addSoilSensor(gateway) {
  const client = await gateway.mqtt();
  const retain = (topic, body) => client.publishAsync(topic, JSON.stringify(body), { qos: 1, retain: true });
  const announce = (key, entity) => retain(`homeassistant/sensor/soil/${key}/config`, {
    stat_t: "soil", val_tpl: `{{ value_json.${key} }}`, dev: { ids: "soil", name: "soil", mf: "Acme", mdl: "S1" },
    ...entity,
  });
  await announce("vwc", { name: "Water content", unit_of_meas: "%", sug_dsp_prc: 2 });
  await announce("boots", { name: "Restarts", ent_cat: "diagnostic", stat_cla: "total" });
  await retain("soil", { vwc: 41.5, boots: 3 });
  await gateway.api("PUT", "/tidegate/v1/inputs/home", { discovery: "homeassistant" });
}

async function startSite(gateway) {
  const commands = { relay: { topic: "set/{device}", on: "ON", off: "OFF" } };
  const settings = { device: "{1}", units: { temperature: "°C", battery: "%" }, commands };
  await gateway.api("PUT", "/tidegate/v1/inputs/site", { topic: "site/+", decoder: { plugin: "json", settings } });
  const site = await playDevice(gateway, "set/fan", (relay) => [["site/fan", { relay }]]);
  await site.send("site/fan", { relay: "OFF" });
  await site.send("site/inside", { battery: 9, linkquality: 70, soil_moisture: 40, temperature: 7.4385 });
  await site.send("site/shed", { online: false, temperature: 3 });
  await site.send(`site/${AWKWARD_TEXT}`, { [AWKWARD_TEXT]: AWKWARD_TEXT });
  await addSoilSensor(gateway);
  await eventually("all devices have values", async () => (await gateway.api("GET", "/tidegate/v1/devices"))
    .devices.filter(({ values }) => Object.keys(values).length > 0).length === 5);
  return site;
}

test("the first page", async (t) => {
  const gateway = await startGateway(t);
  const site = await startSite(gateway);
  const page = await openConsole(t, gateway);
  const { click, confirm, follow, label, see, seeCount, seeRows, seeToast } = actionsOn(page);
  const card = (name, on = page) => on.locator(".home-device", { has: on.getByRole("link", { name, exact: true }) });
  const valuesOf = async (name) => (await card(name).locator(".home-value:visible").allInnerTexts())
    .map((text) => text.replace(/\s+/g, " ").trim());
  const pinned = page.getByRole("region", { name: "Pinned" });
  const seePins = (labels) => eventually(`the pins are ${labels}`, async () =>
    (await pinned.locator(".home-value > span").allTextContents()).join() === labels.join());

  await t.test("shows the main values first, rounded and live, and diagnostic ones on request", async () => {
    assert.deepEqual(await valuesOf("inside"), ["Temperature 7.44 °C", "Soil moisture 40"]);
    await see("Low battery", card("inside"));
    await card("inside").getByText("Diagnostics").click();
    assert.deepEqual(await valuesOf("soil"), ["Water content 41.50 %"]);
    assert.match(await card("soil").innerText(), /Acme S1.*Last known/s);
    // Only the live stream can bring the new value.
    await page.route(/v1\/devices/, (route) => route.fulfill({ status: 500 }));
    await eventually("the new value is shown", async () => {
      await site.send("site/inside", { temperature: 21.53 });
      return (await valuesOf("inside"))[0] === "Temperature 21.5 °C";
    });
    await page.unrouteAll();
    assert.deepEqual((await valuesOf("inside")).slice(2), ["Battery 9 %", "Linkquality 70"]);
  });

  await t.test("switches, and says if the device does not follow", async () => {
    const relay = (checked) => page.getByRole("switch", { name: "fan: Relay", checked });
    await relay(false).click();
    await relay(true).waitFor();
    assert.equal(site.received[0], "set/fan ON");
    await page.getByText("Waiting…").waitFor({ state: "detached" });
    site.isHung = true;
    await page.route(/values\/relay/, (route) =>
      route.continue({ postData: { ...route.request().postDataJSON(), timeout: "2s" } }));
    await relay(true).click();
    await seeToast("fan: Relay: ");
    assert.equal(await relay(true).count(), 1);
    await page.unrouteAll();
  });

  await t.test("pins values, and orders them by keyboard", async () => {
    for (const [device, labels] of [["inside", ["Temperature", "Battery"]], ["fan", ["Relay"]]]) {
      await click(`Pin values of ${device}`);
      for (const text of labels) await label(text).check();
      await confirm("Save");
    }
    await seePins(["Temperature", "Battery", "Relay"]);
    await click("Arrange");
    await label("Move fan: Relay earlier").press("Enter");
    await seePins(["Temperature", "Relay", "Battery"]);
    await page.keyboard.press("Enter");
    await seePins(["Relay", "Temperature", "Battery"]);
    await checkPage(page, "home-arrange");
    await click("Unpin inside: Battery");
    await seePins(["Relay", "Temperature"]);
  });

  await t.test("keeps pins and problems on top of 1,000 devices", async () => {
    const meters = Array.from({ length: 995 }, (_, index) => ({ name: `Meter ${index}`, c8y_IsDevice: {} }));
    while (meters.length > 0) {
      await gateway.api("POST", "/inventory/managedObjects", { managedObjects: meters.splice(0, 50) });
    }
    const source = { id: (await gateway.api("GET", "/tidegate/v1/devices/inside")).objectId };
    const earlier = (minutes) => ({ source, type: `t${minutes}`, time: new Date(Date.now() - minutes * 60_000) });
    const alarms = [1, 2, 3].map((minutes) => ({ ...earlier(minutes), severity: "WARNING", text: AWKWARD_TEXT }));
    alarms.push({ ...earlier(9), severity: "CRITICAL", text: "Frost" });
    await gateway.api("POST", "/alarm/alarms", { alarms });
    const measurements = [5, 10].map((value) => ({ ...earlier(value), temperature: { temperature: { value } } }));
    await gateway.api("POST", "/measurement/measurements", { measurements });

    await visit(page, "#/");
    await see("1,000 devices");
    await seeCount(".home-device", 24);
    await see("21.5 °C", pinned);
    await pinned.locator(".chart-line").waitFor();
    const problems = await page.locator(".overview-problems li").allTextContents();
    assert.match(problems[0], /^inside: FrostCritical · inside.*Show 4 alarms$/);
    await see("4 open alarms");
    await label("Find a device").fill("inside");
    await see("4 alarms", card("inside"));
    await checkPage(page, "home-alarms");
    await label("Find a device").fill("");
    await see("Page 1 of 42");
    await page.getByText("shed is offline.").click();
    await click("Next");
    await see("Page 2 of 42");
    await label("Find a device").fill("shed");
    await see("Offline", card("shed"));
    await follow("Show offline devices");
    await seeRows(1);
  });

  await t.test("lists a device that is offline only once if it has an alarm for that", async () => {
    const source = { id: (await gateway.api("GET", "/tidegate/v1/devices/shed")).objectId };
    const problem = { type: "tidegate_Problem", tidegate_Problem: { causes: ["offline"] } };
    const time = new Date(Date.now() - 60_000);
    await gateway.api("POST", "/alarm/alarms", { source, time, severity: "MAJOR", text: "Offline", ...problem });
    await visit(page, "#/");
    await see("shed: Offline");
    assert.equal(await page.getByText("shed is offline.").count(), 0);
    await seeCount(".overview-problems li", 5);
  });

  await t.test("shows a reader the same, without anything that changes it", async (t) => {
    await gateway.addUser("reader", ["INVENTORY_READ", "MEASUREMENT_READ", "ALARM_READ"]);
    const reader = await openConsole(t, gateway, { user: "reader", address: "#/?search=n" });
    await see(/Relay\s*On/, card("fan", reader));
    await see("21.5 °C", reader.getByRole("region", { name: "Pinned" }));
    assert.equal(await reader.locator("main button:not([aria-label^=Dismiss])").count(), 0);
    await checkPage(reader, "home-reader");
  });
});
