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
  const state = (key) => ({ state_topic: "zigbee2mqtt/others", value_template: `{{ value_json.${key} }}` });
  await announce("binary_sensor", "door", "Front door", { ...state("door"), device_class: "door" });
  await announce("sensor", "remote", "Remote", { ...state("key"), name: "Key" });
  await announce("select", "vent", "Vent",
    { ...state("speed"), name: "Speed", command_topic: "vent/speed", options: ["low", "high"] });
  await announce("cover", "vent", "Vent", { name: null, command_topic: "vent/set" });
  await announce("climate", "radiator", "Radiator", {
    name: null, temperature_command_topic: "radiator/set", min_temp: 5, max_temp: 30, temperature_unit: "C",
    action_topic: "radiator/action",
  });
  await announce("light", "bulb", "Bulb", {
    name: null, schema: "json", state_topic: "zigbee2mqtt/bulb", command_topic: "zigbee2mqtt/bulb/set",
    brightness: true, brightness_scale: 254, supported_color_modes: ["rgb"],
  });
  const isOn = async () => (await gateway.api("GET", `/tidegate/v1/devices?search=Desk`)).devices
    .flatMap(({ values = {} }) => Object.values(values))[0]?.value;
  await eventually("the lamp has reported", async () => {
    await zigbee.send("zigbee2mqtt/others", { door: "OFF", key: "none", speed: "high" });
    await zigbee.send("zigbee2mqtt/bulb", { state: "ON", brightness: 200 });
    await zigbee.send("zigbee2mqtt/lamp", { state: "OFF" });
    const [bulb] = (await gateway.api("GET", "/tidegate/v1/devices?search=Bulb")).devices;
    return (await isOn()) === false && Object.keys(bulb?.values ?? {}).length > 1;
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
    if (trigger) await label("Trigger").selectOption(trigger);
  }

  async function addValue(device, name) {
    await click("Add a value");
    await pick(device, name);
  }

  /** Returns the rule that the form would save, and leaves the form. */
  async function discard() {
    await click("Edit as JSON");
    const rule = JSON.parse(await label("Rule").inputValue());
    await click("Cancel", page.getByRole("dialog"));
    await follow("Cancel");
    return rule;
  }

  async function setLamp(to) {
    await click("Set a value", label("Then"));
    await pick("Desk lamp", "Light");
    await label("To").selectOption(to);
  }

  await page.setViewportSize(PHONE);

  await t.test("a button toggles a lamp, and no ID is shown", async () => {
    await begin("Lamp by button");
    await addValue("Wall button", "Action");
    assert.equal(await label("Operator").inputValue(), "==");
    await label("Second value").fill("single");
    await setLamp("the opposite");
    assert.equal(await label("Safe branch").inputValue(), "none");
    await checkNames("rule-form-toggle");
    await click("Create rule");
    await seePage("Lamp by button");
    await see('When Wall button: Action arrives, if Wall button: Action is "single"');
    await see("Set Desk lamp: Light to the opposite");
    assert.equal(await page.getByText("has no safe state").count(), 0);

    for (const state of [true, false, true, false]) {
      await zigbee.send("zigbee2mqtt/button", { action: "single" });
      await lampIs(state);
    }
    await visit(page, "#/rules/lamp-by-button");
    await see("Confirmed", row("Set Desk lamp: Light to On"));
    await click("Try");
    await see("The rule would have fired");
    await checkNames("rule-toggle");
  });

  await t.test("only the button triggers, whatever the order of clicks", async () => {
    await begin("Action first");
    await setLamp("the opposite");
    await addValue("Remote", "Key");
    await label("Second value").fill("up");
    await label("Trigger").selectOption("A value arrives");
    assert.deepEqual(await group("On each report of").locator("label").allTextContents(), ["Remote: Key"]);
    await label("Trigger").selectOption("A condition holds");
    assert.deepEqual((await discard()).on, ["remote_key"]);

    await begin("No toggle after all");
    await addValue("Front door", "Door");
    await addValue("Wall button", "Action");
    await label("First value").selectOption("Wall button: Action");
    await label("Second value").fill("double");
    await setLamp("the opposite");
    await label("To").selectOption("On");
    const { on, when, values } = await discard();
    assert.deepEqual([on, when], [["wall_button_action"], 'wall_button_action == "double"']);
    assert.equal(Object.keys(values).length, 2);

    await begin("A thermostat is no button");
    await addValue("Radiator", "Activity");
    await label("Operator").selectOption("is");
    await label("Second value").fill("heating");
    assert.equal((await discard()).on, undefined);
  });

  await t.test("values are shown as on Home, and an action starts at the current one", async () => {
    await begin("Evening", "By hand, as a scene");
    await click("Add a value");
    await see("Closed", page.getByRole("dialog").getByRole("group", { name: "Front door" }));
    await click("Cancel", page.getByRole("dialog"));
    for (const target of [["Bulb", "Brightness"], ["Bulb", /Colou?r/], ["Vent", "Speed"], ["Radiator", "Target"]]) {
      await click("Set a value", label("Then"));
      await pick(...target);
    }
    await see("1 to 254 (254 is 100 %)");
    await see("5 to 30 °C");
    await page.locator("input[type=color]").fill("#ff0000");
    await checkNames("rule-form-operands");
    assert.deepEqual((await discard()).then.map(({ to }) => to), [200, "#ff0000", "high", 5]);

    await visit(page, "#/");
    assert.equal((await page.locator(".home-button").innerText()).trim(), "Stop");
  });

  await t.test("a rule is renamed, and keeps its key", async () => {
    await visit(page, "#/rules/lamp-by-button/edit");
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
    assert.deepEqual(await toasts(), ["Started “Lamp, by button!”."]);
    await lampIs(true);
    await checkPage(home, "home-scenes");
    const { firings } = (await stored("lamp-by-button-2")).status;
    assert.deepEqual(firings.map(({ user }) => user), ["family"]);
    await home.close();
  });

  await t.test("the list runs and disables rules, and a failure is red and reaches the phone with names", async () => {
    await visit(page, "#/outputs/new?kind=ntfy");
    const fields = { Name: "my phone", Address: `${phone.url}/{token}`, "ntfy topic": "home" };
    for (const [name, text] of Object.entries(fields)) await label(name).fill(text);
    await see("It will be saved as my-phone.");
    await click("Create output");
    await seePage("my-phone");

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
