// Rules by the names that people use, and scenes, on a phone.

import assert from "node:assert/strict";
import { test } from "node:test";

import { playDevice } from "./greenhouse.js";
import {
  ALLOW_LOOPBACK, AWKWARD_TEXT, actionsOn, checkPage, eventually, openConsole, startEndpoint, startGateway, visit,
} from "./harness.js";

const PHONE = { width: 390, height: 844 };
const LAMP = "0x00158d0001a2b3c4";
const BUTTON = "0x00158d0001d5e6f7";

/** Announces a lamp, and a button that has never been pressed, as Zigbee2MQTT does. */
async function startZigbee(gateway) {
  const answer = (payload) => [["zigbee2mqtt/lamp", payload]];
  const zigbee = await playDevice(gateway, "zigbee2mqtt/lamp/set", answer);
  await gateway.api("PUT", "/tidegate/v1/inputs/homeassistant", { discovery: "homeassistant" });
  const announce = (kind, id, name, entity) => zigbee.send(`homeassistant/${kind}/${id}/main/config`,
    { ...entity, unique_id: `${id}_${kind}`, device: { identifiers: [id], name } });
  await announce("switch", LAMP, "Desk lamp", {
    name: "Light", state_topic: "zigbee2mqtt/lamp", value_template: "{{ value_json.state }}",
    command_topic: "zigbee2mqtt/lamp/set", state_on: "ON", state_off: "OFF",
    payload_on: '{"state":"ON"}', payload_off: '{"state":"OFF"}',
  });
  await announce("sensor", BUTTON, "Wall button",
    { name: "Action", state_topic: "zigbee2mqtt/button", value_template: "{{ value_json.action }}" });
  const isOn = async () => (await gateway.api("GET", `/tidegate/v1/devices?search=Desk`)).devices
    .flatMap(({ values = {} }) => Object.values(values))[0]?.value;
  await eventually("the lamp has reported", async () => {
    await zigbee.send("zigbee2mqtt/lamp", { state: "OFF" });
    return (await isOn()) === false;
  });
  return { zigbee, lampIs: (state) => eventually(`the lamp is ${state}`, async () => (await isOn()) === state) };
}

test("rules have names, and serve as scenes", async (t) => {
  const [gateway, phone] = await Promise.all([startGateway(t, ALLOW_LOOPBACK), startEndpoint(t)]);
  const { zigbee, lampIs } = await startZigbee(gateway);
  const page = await openConsole(t, gateway, { address: "#/rules" });
  const { click, follow, label, row, see, seePage } = actionsOn(page);
  const group = (name) => page.getByRole("group", { name, exact: true });
  const pick = (device, name) => page.getByRole("dialog").getByRole("group", { name: device })
    .getByRole("button", { name }).click();
  const stored = (name) => gateway.api("GET", `/tidegate/v1/rules/${name}`);

  /** Also returns to the phone's width. */
  async function checkNames(name) {
    assert.doesNotMatch(await page.locator("main").innerText(), /0x00158d/i, name);
    await checkPage(page, name);
    await page.setViewportSize(PHONE);
  }

  async function begin(name, trigger) {
    await visit(page, "#/rules");
    await follow("New rule");
    await label("Name").fill(name);
    await label("Trigger").selectOption(trigger);
  }

  async function setLamp(to) {
    await click("Set a value", label("Then"));
    await pick("Desk lamp", "Light");
    await label("To").selectOption(to);
  }

  await page.setViewportSize(PHONE);

  await t.test("a button toggles a lamp, and no ID is shown", async () => {
    await begin("Lamp by button", "A value arrives");
    await click("Add a value");
    await pick("Wall button", "Action");
    await click("Add a condition", group("Only if"));
    await label("Operator").selectOption("is");
    await label("Second value").fill("single");
    await setLamp("the opposite");
    await checkNames("rule-form-toggle");
    await click("Create rule");
    await seePage("Lamp by button");
    await see('When Wall button: Action arrives, if Wall button: Action is "single"');
    await see("Set Desk lamp: Light to the opposite");

    for (const state of [true, false]) {
      await zigbee.send("zigbee2mqtt/button", { action: "single" });
      await lampIs(state);
    }
    await visit(page, "#/rules/lamp-by-button");
    await see("Confirmed", row("Set Desk lamp: Light to On"));
    await click("Try");
    await see("The rule would have fired");
    await checkNames("rule-toggle");
  });

  await t.test("a rule is renamed, and keeps its key", async () => {
    await follow("Edit");
    await label("Name").fill(AWKWARD_TEXT);
    await click("Save");
    await see("Last firings");
    assert.equal((await stored("lamp-by-button")).label, AWKWARD_TEXT);
  });

  await t.test("the family runs a scene from Home, once for a double tap", async () => {
    // Its key is taken.
    await begin("Lamp, by button!", "By hand, as a scene");
    await setLamp("the opposite");
    await checkNames("rule-form-scene");
    await click("Create rule");
    await seePage("Lamp, by button!");

    await gateway.addUser("family", ["INVENTORY_READ", "MEASUREMENT_READ", "TIDEGATE_VALUE_SET"]);
    const home = await openConsole(t, gateway, { user: "family" });
    const scenes = home.getByRole("region", { name: "Scenes" }).getByRole("button");
    assert.deepEqual(await scenes.allTextContents(), ["Lamp, by button!"]);
    await scenes.dblclick();
    const toasts = () => home.evaluate(() => window.toastTexts);
    await eventually("the run is reported", async () => (await toasts()).length > 0);
    assert.deepEqual(await toasts(), ["Ran “Lamp, by button!”."]);
    await lampIs(true);
    await checkPage(home, "home-scenes");
    const { firings } = (await stored("lamp-by-button-2")).status;
    assert.deepEqual(firings.map(({ user }) => user), ["family"]);
    await home.close();
  });

  await t.test("the list runs and disables rules, and a failure is red and reaches the phone with names", async () => {
    await visit(page, "#/outputs/new?kind=ntfy");
    const fields = { Name: "my-phone", Address: `${phone.url}/{token}`, "ntfy topic": "home" };
    for (const [name, text] of Object.entries(fields)) await label(name).fill(text);
    await see("It will be saved as myPhone.");
    await click("Create output");
    await seePage("myPhone");

    const [{ set }] = (await stored("lamp-by-button")).then;
    const reading = { label: "Reading light", then: [{ set, to: true, timeout: "1s" }] };
    await gateway.api("PUT", "/tidegate/v1/rules/reading", reading);
    await zigbee.send("zigbee2mqtt/lamp", { state: "OFF" });
    await lampIs(false);
    zigbee.isHung = true;
    await visit(page, "#/rules");
    await click("Run Reading light");
    await row("Reading light").locator(".badge.bad").waitFor();
    await see("could not set Desk lamp: Light", row("Reading light"));
    await checkNames("rules-failing");
    const alert = 'ACTIVE: Desk lamp: The rule "Reading light" could not set Desk lamp: Light to on';
    await eventually("the phone has the alert", () => phone.bodies.some((body) => body.startsWith(alert)));
    await visit(page, "#/alarms");
    await see("Rule Reading light");

    await visit(page, "#/rules");
    await page.getByRole("switch", { name: "Enable Reading light" }).click();
    await see("Disabled", row("Reading light"));
    assert.equal(await page.getByRole("button", { name: "Run Reading light" }).count(), 0);
  });
});
