// What a user types is in the unit, or is the word, that the page shows beside it.

import assert from "node:assert/strict";
import { test } from "node:test";

import { playDevice } from "./greenhouse.js";
import { actionsOn, checkPage, eventually, openConsole, startGateway, visit } from "./harness.js";

const COMMANDS = {
  POWER: { topic: "down/{device}/POWER", on: "true", off: "false" },
  target: { topic: "down/{device}/target", min: 5, max: 30, step: 0.5, unit: "°C" },
};

test("devices that use °C are shown in °F", async (t) => {
  const gateway = await startGateway(t);
  const api = (method, target, body) => gateway.api(method, `/tidegate/v1/${target}`, body);
  const settings = { device: "{1}", units: { temperature: "°C", target: "°C" }, commands: COMMANDS };
  await api("PUT", "inputs/house", { topic: "up/+", decoder: { plugin: "json", settings } });
  const house = await playDevice(gateway, "down/#", (payload, topic) => {
    const [, device, name] = topic.split("/");
    return [[`up/${device}`, `{"${name}":${payload}}`]];
  });
  await house.send("up/room", { temperature: 20, water_leak: false });
  await house.send("up/plug", { POWER: false });
  await house.send("up/valve", { target: 20 });
  await eventually("the devices exist", async () => (await api("GET", "devices")).devices.length === 3);
  const showIn = (device, name, unit) => api("PUT", `device-settings/${device}`, { values: { [name]: { unit } } });
  await showIn("room", "temperature", "°F");
  await showIn("valve", "target", "°F");

  const page = await openConsole(t, gateway);
  const { click, follow, label, see, seePage } = actionsOn(page);
  const group = (name) => page.getByRole("group", { name, exact: true });
  const pick = (device, name) => group(device).getByTitle(name, { exact: true }).click();
  const received = (...messages) =>
    eventually(`the devices have got ${messages}`, () => String(house.received) === String(messages));

  async function begin(name, value) {
    await visit(page, "#/rules");
    await follow("New rule");
    await label("Name").fill(name);
    await click("Add a value");
    await pick("room", value);
  }

  await t.test("a thermostat's limits are in °F, also after the page has changed back", async () => {
    await begin("heat", "temperature");
    await group("Condition").getByLabel("Operator").selectOption("is below");
    await group("Condition").getByLabel("Second value").fill("60");
    assert.equal(await group("Condition").locator(".rules-unit").textContent(), "°F");
    await click("Add a condition", group("Until"));
    await group("Until").getByLabel("Second value").fill("65");
    await click("Set a value", page.getByRole("region", { name: "Then" }));
    await pick("plug", "POWER");
    await click("Switch back");
    await checkPage(page, "rule-units");
    await click("Create rule");
    await seePage("heat");
    await see("is below 60 °F");

    await house.send("up/room", { temperature: 20 });
    assert.equal((await api("GET", "rules/heat")).status.state, "inactive");
    await house.send("up/room", { temperature: 15 });
    await received("down/plug/POWER true");
    await showIn("room", "temperature", "°C");
    await visit(page, "#/rules/heat");
    await follow("Edit");
    assert.equal(await group("Until").locator(".rules-unit").textContent(), "°F");
    await click("Save");
    await seePage("heat");
    await house.send("up/room", { temperature: 30 });
    await received("down/plug/POWER true", "down/plug/POWER false");
  });

  await t.test("a setpoint moves the way that its buttons say", async () => {
    house.received.length = 0;
    await visit(page, `#/devices/${(await api("GET", "devices/valve")).objectId}`);
    const control = page.locator(".devices-controls li");
    const shows = (number) =>
      eventually(`the field has ${number}`, async () => (await label("Target").inputValue()) === number);
    await shows("68");
    await see("°F", control);
    await click("Lower Target");
    await received("down/valve/target 19.5");
    await shows("67.1");
    await label("Target").fill("70");
    await click("Set Target");
    await received("down/valve/target 19.5", "down/valve/target 21");
    await see("Set to 69.8 °F", control);
    await see("Confirmed", control);
  });

  await t.test("a condition offers the words that the page shows", async () => {
    await begin("leak", "water_leak");
    const choice = group("Condition").getByLabel("State");
    assert.deepEqual(await choice.locator("option").allTextContents(), ["", "Wet", "Dry"]);
    await choice.selectOption("Wet");
    await click("Raise an alarm", page.getByRole("region", { name: "Then" }));
    await label("Alarm text").fill("Water on the floor");
    await click("Create rule");
    await seePage("leak");
    await see("Water leak is Wet");
    await house.send("up/room", { water_leak: true });
    await eventually("the rule is active", async () => (await api("GET", "rules/leak")).status.state === "active");
  });
});
