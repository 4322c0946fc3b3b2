// Automates a greenhouse in the console, without writing code. MQTT clients play its devices.

import assert from "node:assert/strict";
import { test } from "node:test";

import { playDevice, startGreenhouse } from "./greenhouse.js";
import {
  ALLOW_LOOPBACK, AWKWARD_TEXT, actionsOn, checkPage, eventually, openConsole, startEndpoint, startGateway, visit,
} from "./harness.js";

/** Far from UTC, and without daylight saving time. */
const ZONE = "Asia/Tokyo";

const receives = (device, message) =>
  eventually(`the last message is ${message}`, () => device.received.at(-1)?.includes(message));

/** What a user does in the form of a rule. */
function ruleActionsOn(page) {
  const { click, follow, label, seePage } = actionsOn(page);
  const group = (name) => page.getByRole("group", { name, exact: true });
  const pick = (device, name) => group(device).getByTitle(name, { exact: true }).click();
  const act = (action, name = "Then") => click(action, page.getByRole("region", { name }));
  return {
    act,
    async begin(name, trigger, ...values) {
      await visit(page, "#/rules");
      await follow("New rule");
      await label("Name").fill(name);
      for (const [device, value, isForEach = false] of values) {
        await click("Add a value");
        await label("For each device that has the value").setChecked(isForEach);
        await pick(device, value);
      }
      await label("Trigger").selectOption(trigger);
    },
    async term(name, operator, operand) {
      await group(name).getByLabel("Operator").selectOption(operator);
      await group(name).getByLabel("Second value").fill(operand);
    },
    addTerm: (name) => click("Add a condition", group(name)),
    async set(device, value, branch) {
      await act("Set a value", branch);
      await pick(device, value);
    },
    async create() {
      const name = await label("Name").inputValue();
      await click("Create rule");
      await seePage(name);
    },
  };
}

test("a greenhouse is automated without code", async (t) => {
  const [gateway, phone] = await Promise.all([startGateway(t, ALLOW_LOOPBACK), startEndpoint(t)]);
  const { fan, lights, zigbee, pump, report } = await startGreenhouse(gateway);
  const page = await openConsole(t, gateway, { timeZone: ZONE });
  const { click, follow, label, row, see, seeCount, seePage } = actionsOn(page);
  const { act, addTerm, begin, create, set, term } = ruleActionsOn(page);
  const api = (target) => gateway.api("GET", `/tidegate/v1/${target}`);
  const addressOf = async (device) => `#/devices/${(await api(`devices/${device}`)).objectId}`;
  const control = (name) => page.locator(".devices-controls li", { hasText: name });
  const seeSwitch = (checked) => page.getByRole("switch", { checked }).waitFor();
  const reload = async () => visit(page, new URL(page.url()).hash);

  async function setUpCommands(input, presets, edit) {
    await visit(page, `#/inputs/${input}`);
    await follow("Set up commands");
    for (const preset of presets) await click(preset);
    await edit?.();
    await click("Save");
    await seePage(input);
  }

  await t.test("a preset gives each kind of relay a switch", async () => {
    await setUpCommands("tasmota", ["Tasmota relay", "Tasmota restart"], () => checkPage(page, "input-commands"));
    await fan.send("tele/fan/STATE", { POWER: "OFF" });
    await setUpCommands("shelly", ["Shelly relay, Gen2 and later"]);
    await setUpCommands("esphome", ["ESPHome switch"]);
    await setUpCommands("zigbee", ["Zigbee2MQTT switch", "Zigbee2MQTT brightness", "Other"], async () => {
      await label("Value").last().fill("effect");
      await label("Control").last().selectOption("Choice");
      await label("Topic").last().fill("zigbee2mqtt/{device}/set");
      await label("Payload").last().fill('{"effect":"{value}"}');
      await label("Choices").fill("steady, blink");
    });
    for (const [name, device, message] of [
      ["fan", fan, "cmnd/fan/POWER ON"],
      ["lights", lights, '"method":"Switch.Set","params":{"id":0,"on":true}'],
      ["pump", pump, "command ON"],
      ["lamp", zigbee, 'lamp/set {"state":"ON"}'],
    ]) {
      await visit(page, await addressOf(name));
      await page.getByRole("switch", { checked: false }).click();
      await receives(device, message);
      await seeSwitch(true);
      await see("Confirmed");
    }
  });

  await t.test("numbers and choices are set, and commands wait, are cancelled and fail", async () => {
    await label("Brightness").fill("200");
    await click("Set Brightness");
    await receives(zigbee, '{"brightness":200}');
    await click("Blink");
    await receives(zigbee, '{"effect":"blink"}');
    await see("Confirmed", control("effect"));

    zigbee.isHung = true;
    await gateway.api("PUT", "/tidegate/v1/devices/lamp/values/brightness", { value: 1, timeout: "1s" });
    await gateway.api("PUT", "/tidegate/v1/devices/lamp/values/state", { value: false, timeout: "1h" });
    await see("Pending", control("state"));
    await see("Failed", control("brightness"));
    await seeSwitch(true);
    assert.equal(await label("Brightness").inputValue(), "200");
    await checkPage(page, "device-controls");
    await click("Cancel setting state");
    await see("Cancelled", control("state"));
  });

  await t.test("only what a device can do, and the user may do, is offered", async () => {
    const address = await addressOf("fan");
    await visit(page, address);
    await click("Press Restart");
    await receives(fan, "cmnd/fan/Restart 1");
    await visit(page, `${address}/operations`);
    await seeCount("button:text-is('Restart')", 0);
    await visit(page, await addressOf("inside"));
    assert.equal(await page.getByText("Controls").isVisible(), false);
    await gateway.addUser("reader", ["INVENTORY_READ", "MEASUREMENT_READ"]);
    const reader = await openConsole(t, gateway, { user: "reader", address });
    await actionsOn(reader).seePage("fan");
    assert.equal(await reader.getByRole("switch").or(reader.getByRole("link", { name: "Rules" })).count(), 0);
    await reader.close();
  });

  await t.test("the fan runs after two minutes above 30, until it is below 27", async () => {
    await begin("ventilate", "A condition holds", ["inside", "temperature"]);
    await term("Condition", "is above", "30");
    await label("For at least").fill("2m");
    await addTerm("Until");
    assert.equal(await page.getByLabel("Operator").last().inputValue(), "<");
    await term("Until", "is above", "27");
    await set("fan", "POWER");
    await set("fan", "POWER", "When it clears");
    await click("Create rule");
    await see("The rule would never act");
    await term("Until", "is below", "27");
    await create();
    await report("inside", { temperature: 31.5 });
    await see(/Activates in \d+ (s|min)/, row("Pending"));

    await follow("Edit");
    await label("For at least").fill("200ms");
    await click("Save");
    await seePage("ventilate");
    await report("inside", { temperature: 31.5 });
    await receives(fan, "POWER ON");
    await report("inside", { temperature: 28 });
    await report("inside", { temperature: 26.5 });
    await receives(fan, "POWER OFF");
    await reload();
    await see("Confirmed", row(/31\.5.*Set fan: Switch to On/));
    await see("Confirmed", row(/26\.5.*Set fan: Switch to Off/));
    await checkPage(page, "rule");

    await fan.send("stat/fan/RESULT", { POWER: "ON" });
    await eventually("the fan is on", async () => (await api("devices/fan")).values.POWER.value);
    await visit(page, await addressOf("fan"));
    await see(/Off.*Safe state.*Manual change.*the rule ventilate.*difference began/, page.locator(".devices-desired"));
    await checkPage(page, "device-desired");
  });

  await t.test("the lights switch at 07:00 in the browser's time zone", async () => {
    await begin("morning", "A time of day");
    await click(`Use ${ZONE}`);
    await see(`Rules use the time zone ${ZONE}.`);
    await label("Time").fill("07:00");
    await set("lights", "switch:0.output");
    await create();
    await see("Runs");
    const rule = await api("rules/morning");
    assert.match(rule.status.nextTimer.time, /T22:00:00/);

    // Moves the time to the near future, and further if the machine is too slow for that.
    lights.received.length = 0;
    let delayMs = 1000;
    await eventually("the lights are switched", async () => {
      const { nextTimer, lastFired } = (await api("rules/morning")).status;
      if (lastFired || Date.parse(nextTimer.time) <= Date.now() + delayMs) return lastFired;
      delayMs *= 2;
      const at = new Date(Date.now() + delayMs).toLocaleTimeString("en-GB", { timeZone: ZONE });
      await gateway.api("PUT", "/tidegate/v1/rules/morning", { ...rule, at });
    });
    await receives(lights, '"on":true');
  });

  await t.test("inside is compared with outside, and their difference is stored", async () => {
    await begin("compare", "A condition holds", ["inside", "temperature"], ["outside", "temperature"]);
    await act("Store a value");
    assert.equal(await label("Trigger").inputValue(), "on", "a computed value needs no condition");
    await addTerm("Only if");
    await term("Only if", "is above", "outside_temperature + 2");
    await label("Store as").fill("inside/warmer");
    await label("Unit").fill("K");
    await term("Value", "minus", "outside_temperature");
    await create();
    await report("outside", { temperature: 20 });
    await report("outside", { temperature: 25 });
    await eventually("both have arrived", async () => (await api("devices/outside")).values.temperature.value === 25);
    await visit(page, await addressOf("inside"));
    await see("6.5 K", page.locator(".stat", { hasText: "warmer" }));
  });

  await t.test("a wall button toggles a relay", async () => {
    await begin("water", "A value arrives", ["knob", "action"]);
    await addTerm("Only if");
    await term("Only if", "is", "single");
    await set("pump", "relay");
    await label("To").selectOption("the opposite");
    await create();
    await report("knob", { action: "single" });
    await receives(pump, "command OFF");
    await eventually("the pump is off", async () => !(await api("devices/pump")).values.relay.value);
    await report("knob", { action: "single" });
    await receives(pump, "command ON");
  });

  await t.test("Home Assistant gets a clean value", async () => {
    const homeAssistant = await playDevice(gateway, "home/#");
    await begin("republish", "A value arrives", ["inside", "humidity"]);
    await act("Publish a message");
    await label("Publish on").fill("home/humidity");
    await create();
    await report("inside", { humidity: 63.5, battery: 96 });
    await receives(homeAssistant, "home/humidity 63.5");
  });

  await t.test("a low battery and silence reach a phone", async () => {
    for (const [kind, fields] of Object.entries({
      ntfy: { Address: `${phone.url}/{token}`, "ntfy topic": "greenhouse" },
      Telegram: { Address: `${phone.url}/bot{token}/sendMessage`, "Bot token": "1:abc", "Chat ID": "-42" },
      Slack: { "Webhook URL": `${phone.url}/services/T1/B2/secret` },
    })) {
      await visit(page, "#/outputs/new");
      await follow(kind);
      for (const [name, text] of Object.entries({ Name: kind, ...fields })) await label(name).fill(text);
      await click("Create output");
      await seePage(kind);
    }
    // Editing keeps the secret.
    await follow("Edit");
    await click("Save");
    await seePage("Slack");

    await begin("battery", "A condition holds", ["inside", "battery", true]);
    await label("Description").fill(AWKWARD_TEXT);
    await term("Condition", "is below", "20");
    await act("Raise an alarm");
    await label("Alarm text").fill("Battery: {device_battery} < 20");
    await create();
    await report("outside", { battery: 9 });
    await eventually("each service has a message", () => phone.bodies.length >= 3);
    assert.deepEqual(Object.fromEntries(phone.paths.map((path, index) => [path, phone.bodies[index]])), {
      "/greenhouse": "ACTIVE: outside: Battery: 9 < 20",
      "/bot1:abc/sendMessage": '{"chat_id":-42,"text":"ACTIVE: outside: Battery: 9 < 20"}',
      "/services/T1/B2/secret": '{"text":"ACTIVE: outside: Battery: 9 &lt; 20","mrkdwn":false}',
    });

    await begin("silence", "A device falls silent", ["inside", "temperature"]);
    await label("Silent for").fill("1s");
    await act("Raise an alarm");
    await label("Alarm text").fill("No readings");
    await create();
    await eventually("the silence is reported", () => phone.bodies.includes("ACTIVE: inside: No readings"));
    await visit(page, "#/rules");
    await see("Active: 1 of 3", row("battery"));
    await checkPage(page, "rules");
  });
});
