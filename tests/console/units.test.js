// Units in a device's settings, in the dialog that deletes readings, and in an input's form.

import assert from "node:assert/strict";
import { test } from "node:test";

import { actionsOn, checkPage, eventually, openConsole, startGateway, visit } from "./harness.js";

test("units", async (t) => {
  const gateway = await startGateway(t);
  const client = await gateway.mqtt();
  const page = await openConsole(t, gateway, { address: "#/inputs?new=true" });
  const { click, confirm, label, see, seePage, seeToast } = actionsOn(page);
  const readDevice = () => gateway.api("GET", "/tidegate/v1/devices/hall").catch(() => undefined);

  async function report(values) {
    await client.publishAsync("sensors/hall", JSON.stringify(values), { qos: 1 });
    const [[name, value]] = Object.entries(values);
    await eventually(`${name} is ${value}`, async () => (await readDevice())?.values[name]?.value === value);
  }

  async function setTemperature(fields, expected) {
    const { objectId } = await readDevice();
    await visit(page, `#/devices/${objectId}/settings`);
    const section = page.locator("form details", { hasText: "temperature" });
    await section.locator("summary").click();
    for (const [name, text] of Object.entries(fields)) await section.getByLabel(name, { exact: true }).fill(text);
    await click("Save");
    await section.locator("summary", { hasText: `unit ${fields.Unit}` }).waitFor();
    await visit(page, `#/devices/${objectId}`);
    await see(expected, page.locator(".devices-tiles"));
  }

  await t.test("are entered in the form of an input", async () => {
    await label("Name").fill("sensors");
    await label("Read from").selectOption("mqtt");
    await label("Topic filter").fill("sensors/+");
    await label("Settings").fill('{"device": "{1}"}');
    await label("Units").fill("power");
    await click("Create input");
    await see('"power" needs a name and a unit');
    await label("Units").fill("power=W, level = %");
    await checkPage(page, "input-units");
    await click("Create input");
    await seePage("sensors");
    await report({ power: 40 });
    assert.equal((await readDevice()).values.power.unit, "W");

    await visit(page, "#/inputs/sensors/edit");
    assert.equal(await label("Units").inputValue(), "power=W, level=%");
    await label("Units").fill("power=kW");
    await click("Save");
    await seePage("sensors");
    const { decoder } = await gateway.api("GET", "/tidegate/v1/inputs/sensors");
    assert.deepEqual(decoder.settings, { device: "{1}", units: { power: "kW" } });
  });

  await t.test("convert readings without a unit when they change", async () => {
    for (const temperature of [20, -5, 22]) await report({ temperature });
    await setTemperature({ Unit: "°C", Maximum: "100" }, "22 °C");
    await setTemperature({ Unit: "°F" }, "71.6 °F");
    const { values } = await gateway.api("GET", "/tidegate/v1/device-settings/hall");
    assert.deepEqual(values.temperature, { unit: "°F", assumedUnit: "°C", max: 212 });
    await visit(page, "#/charts?value=hall/temperature&range=1h");
    await see("23 to 71.6 °F");
  });

  await t.test("are those of the chart when readings are deleted", async () => {
    await click("Delete readings");
    await see("This deletes 3 readings");
    await see("Numbers in °F.");
    await label("Only below").fill("30");
    await label("Only below").press("Enter");
    await see("This deletes 1 reading for good");
    await see("23 °F", page.getByRole("dialog"));
    await confirm("Delete 1 reading");
    await seeToast("Deleted 1 reading.");
    await see("68 to 71.6 °F");
  });

  await t.test("can be corrected", async () => {
    await setTemperature({ Unit: "K", "Assumed unit": "K" }, "22 K");
  });
});
