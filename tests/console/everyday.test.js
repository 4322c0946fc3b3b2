// Home on a phone, with devices that announce themselves: areas, controls, and problems that can be dismissed.

import assert from "node:assert/strict";
import { test } from "node:test";

import { playDevice } from "./greenhouse.js";
import {
  PASSWORD, SIZES, actionsOn, checkPage, eventually, openConsole, startGateway, visit,
} from "./harness.js";

/** A command topic is its state topic with one more level. */
const ANNOUNCEMENTS = [
  ["binary_sensor", "door", "Greenhouse", { name: null, dev_cla: "door", stat_t: "site/door" }],
  ["sensor", "Éclairement", "Greenhouse", { name: "Illuminance", unit_of_meas: "lx", stat_t: "site/lux" }],
  ["light", "Lamp 2", "Greenhouse", {
    name: null, schema: "json", brightness: true, supported_color_modes: ["rgb"], stat_t: "site/lamp",
    cmd_t: "site/lamp/set",
  }],
  ["switch", "lamp 10", "Greenhouse", { name: null, stat_t: "site/plug", cmd_t: "site/plug/set" }],
  ["vacuum", "lamp 10", "Greenhouse", { cmd_t: "site/sweeper/set" }],
  ["cover", "Vent", "Greenhouse", {
    name: null, cmd_t: "site/vent/move", pos_t: "site/vent", set_pos_t: "site/vent/set",
  }],
  ["climate", "Radiator", "Hall", {
    name: null, min_temp: 5, max_temp: 30, temp_step: 0.5, modes: ["off", "heat", "auto"], curr_temp_t: "site/air",
    temp_stat_t: "site/target", temp_cmd_t: "site/target/set", mode_stat_t: "site/mode", mode_cmd_t: "site/mode/set",
  }],
  ["switch", "Zigbee2MQTT Bridge", undefined, { name: "Permit join", stat_t: "site/join", cmd_t: "site/join/set" }],
];
const STATES = {
  door: "OFF", lux: "1434.341", plug: "ON", vent: "0", air: "18.5", target: "20", mode: "heat", join: "OFF",
  lamp: { state: "OFF", brightness: 204, color_mode: "rgb", color: { r: 255, g: 136, b: 0 } },
};

async function startSite(gateway) {
  await gateway.api("PUT", "/tidegate/v1/inputs/home", { discovery: "homeassistant" });
  const client = await gateway.mqtt();
  for (const [index, [kind, name, area, entity]] of ANNOUNCEMENTS.entries()) {
    const body = JSON.stringify({ ...entity, dev: { ids: name, name, sa: area } });
    await client.publishAsync(`homeassistant/${kind}/e${index}/${kind}/config`, body, { qos: 1, retain: true });
  }
  const site = await playDevice(gateway, "site/+/+", (payload, topic) =>
    [[topic.replace(/\/\w+$/, ""), payload === "OPEN" ? "100" : payload]]);
  await eventually("all devices have values", async () => {
    for (const [name, state] of Object.entries(STATES)) await site.send(`site/${name}`, state);
    const { devices } = await gateway.api("GET", "/tidegate/v1/devices?pageSize=10");
    return devices.filter(({ values }) => Object.keys(values).length > 0).length === 7;
  });
  return site;
}

/** Returns a function that has one more login refused. */
async function causeProblems(gateway, site) {
  await gateway.api("PUT", "/tidegate/v1/inputs/meters", { topic: "meters/+", decoder: { plugin: "json" } });
  await site.send("meters/gas", "{broken");
  await gateway.addUser("guest", []);
  const guest = await gateway.mqtt({ username: "guest", password: PASSWORD });
  await guest.publishAsync("not/allowed", "1");
  const source = await gateway.api("POST", "/inventory/managedObjects", { name: "Pump" });
  await gateway.api("POST", "/alarm/alarms",
    { source: { id: source.id }, type: "dry", severity: "MAJOR", text: "Runs dry", time: new Date() });
  const refuseLogin = (username) => assert.rejects(gateway.mqtt({ username, password: "wrong" }));
  for (let attempt = 0; attempt < 3; attempt++) await refuseLogin("guest");
  return refuseLogin;
}

/** Drags a finger along a slider, between two shares of its width. `whileDown` runs before the finger lifts. */
async function drag(page, slider, from, to, whileDown) {
  await slider.scrollIntoViewIfNeeded();
  const { x, y, width, height } = await slider.boundingBox();
  const session = await page.context().newCDPSession(page);
  const touch = (type, share) => session.send("Input.dispatchTouchEvent",
    { type, touchPoints: share === undefined ? [] : [{ x: x + share * width, y: y + height / 2 }] });
  await touch("touchStart", from);
  for (const part of [0.25, 0.5, 0.75, 1]) await touch("touchMove", from + part * (to - from));
  await whileDown();
  await touch("touchEnd");
}

test("Home on a phone", async (t) => {
  const gateway = await startGateway(t);
  const site = await startSite(gateway);
  const refuseLogin = await causeProblems(gateway, site);
  const { devices: [radiator] } = await gateway.api("GET", "/tidegate/v1/devices?search=Radiator");
  const air = Object.keys(radiator.values).find((name) => radiator.values[name].value === Number(STATES.air));
  await gateway.api("PUT", "/tidegate/v1/pins/charts/Air", { values: [`${radiator.id}/${air}`] });
  const page = await openConsole(t, gateway);
  const { click, label, row, see, seeCount, seeToast } = actionsOn(page);
  const card = (name) => page.locator(".home-device", { has: page.getByRole("link", { name, exact: true }) });
  const sentences = () => page.locator(".overview-problems summary").allTextContents();
  /** Waits until exactly these commands have arrived since the last call. */
  async function seeCommands(...expected) {
    await eventually(`${expected} arrive`, () => site.received.length >= expected.length);
    await seeCount("[role=status]:text('Waiting…')", 0);
    assert.deepEqual(site.received.splice(0), expected);
  }
  t.beforeEach(() => page.setViewportSize(SIZES.phone));

  await t.test("has a switch on the first screen, below four problems and a chart", async () => {
    await seeCount(".overview-problems li", 4);
    assert.deepEqual(await sentences(), [
      "Pump: Runs dry", `The user "guest" cannot log in: wrong password.`,
      "An MQTT client published without permission.", "The input meters is holding data back.",
    ]);
    const { y, height } = await page.getByRole("switch").first().boundingBox();
    assert.ok(y + height < SIZES.phone.height, `the switch is at ${y}`);
    await checkPage(page, "everyday");
    await page.setViewportSize(SIZES.phone);
    await click("Show Air");
    await page.locator(".home-charts .chart").waitFor();
  });

  await t.test("groups by area, and says states and what is unusable in words", async () => {
    assert.deepEqual(await page.locator(".home-toolbar h2, .home-toolbar + .stack > h2, .home-device h3").allTextContents(),
      ["Greenhouse", "door", "Éclairement", "Lamp 2", "lamp 10", "Vent", "Hall", "Radiator", "Other devices",
        "Zigbee2MQTT Bridge"]);
    assert.match(await card("door").locator(".home-value").innerText(), /^Door\s+Closed/);
    assert.equal(await card("Lamp 2").getByRole("slider").count(), 0);
    await card("lamp 10").getByText("1 function cannot be used").click();
    assert.match(await card("lamp 10").locator("details p").innerText(), /vacuum.*not supported/);
  });

  await t.test("sets a radiator by touch, with one command for each release", async () => {
    const slider = card("Radiator").getByRole("slider");
    await drag(page, slider, 0.6, 1, async () => {
      // A report must not move the slider from under the finger.
      await site.send("site/air", "19.5");
      await see("19.5", card("Radiator"));
      await see("30 °C", card("Radiator"));
    });
    await seeCommands("site/target/set 30");
    await card("Radiator").getByRole("button", { name: /^Lower/ }).click();
    await seeCommands("site/target/set 29.5");
    await click("Auto", card("Radiator"));
    await seeCommands("site/mode/set auto");
    await card("Radiator").getByRole("button", { name: "Auto", pressed: true }).waitFor();
  });

  await t.test("opens a vent by keyboard, and returns to the reported position if that fails", async () => {
    await card("Vent").getByRole("switch").press("Space");
    await seeCommands("site/vent/move OPEN");
    await see("100 %", card("Vent"));
    const slider = card("Vent").getByRole("slider");
    await slider.focus();
    for (let repeat = 0; repeat < 5; repeat++) await page.keyboard.down("ArrowLeft");
    await page.keyboard.up("ArrowLeft");
    await seeCommands("site/vent/set 95");
    await page.route(/values\//, (route) => route.fulfill({ status: 429, json: { message: "Too many commands" } }));
    await slider.press("Home");
    await seeToast("Too many commands");
    await eventually("the slider is back", async () => (await slider.inputValue()) === "95");
    await page.unrouteAll();
  });

  await t.test("shows a lamp's brightness and colour once it is on", async () => {
    await card("Lamp 2").getByRole("switch").click();
    await seeCommands(`site/lamp/set {"state":"ON"}`);
    await see("80 %", card("Lamp 2"));
    const picker = card("Lamp 2").locator("[type=color]");
    assert.equal(await picker.inputValue(), "#ff8800");
    await picker.fill("#0000ff");
    await eventually("the colour arrives", () => site.received.some((command) => command.includes(`"b":255`)));
  });

  await t.test("keeps a problem dismissed until it changes", async () => {
    await click(`Dismiss: The user "guest" cannot log in: wrong password.`);
    await click("Dismiss: Pump: Runs dry");
    await refuseLogin("guest");
    for (let attempt = 0; attempt < 3; attempt++) await refuseLogin("admin");
    await page.reload();
    await see(`The user "admin" cannot log in`);
    assert.equal((await sentences()).length, 3);
    await page.getByText("published without permission").click();
    await see("not/allowed");
    await checkPage(page, "everyday-dismissed");

    const { alarms: [{ id }] } = await gateway.api("GET", "/alarm/alarms");
    await gateway.api("PUT", `/alarm/alarms/${id}`, { severity: "CRITICAL" });
    await visit(page, "#/");
    await see("Pump: Runs dry");
    await click("Show 1 dismissed problem");
    await see("Show 1 more");
  });

  await t.test("hides a device, which the list and the search still have", async () => {
    await card("Zigbee2MQTT Bridge").getByRole("link").first().click();
    await page.getByRole("link", { name: "Details" }).click();
    await see("Identity");
    assert.doesNotMatch(await page.locator("main").innerText(), /Operations|Not monitored/);
    await page.getByRole("main").getByRole("link", { name: "Settings" }).click();
    await label("Hide the device on Home").check();
    await click("Save");
    await seeToast("saved");
    await visit(page, "#/");
    await seeCount(".home-device", 6);
    await label("Find a device").fill("bridge");
    await card("Zigbee2MQTT Bridge").waitFor();
    await visit(page, "#/devices");
    assert.deepEqual(await page.locator("tbody th").allTextContents(), ["Greenhouse", "Hall", "Other devices"]);
    await see("Illuminance 1,434 lx", row("Éclairement"));
    await see("Hidden on Home", row("Bridge"));
    await checkPage(page, "everyday-list");
    await visit(page, `#/devices/${radiator.objectId}`);
    await page.getByRole("slider").waitFor();
    await checkPage(page, "everyday-radiator");
  });
});

test("discovery takes over from an input with a family", async (t) => {
  const gateway = await startGateway(t);
  const decoder = { plugin: "json", settings: { family: "zigbee2mqtt", time: "/time" } };
  await gateway.api("PUT", "/tidegate/v1/inputs/zigbee", { topic: "zigbee2mqtt/#", decoder });
  const client = await gateway.mqtt();
  const topic = "zigbee2mqtt/lamp";
  const report = (state) => client.publishAsync(topic, JSON.stringify(state), { qos: 1 });
  await client.publishAsync("homeassistant/light/lamp/light/config", JSON.stringify({
    name: null, schema: "json", brightness: true, supported_color_modes: ["color_temp"], stat_t: topic,
    cmd_t: `${topic}/set`, dev: { ids: "lamp", name: "lamp" },
  }), { qos: 1, retain: true });
  const page = await openConsole(t, gateway);
  const { click, seeCount, seeToast } = actionsOn(page);
  await page.getByText("Other inputs may already read them: zigbee.").waitFor();
  await click("Add Zigbee2MQTT / ESPHome devices");
  await seeToast("Added 1 input");

  const time = new Date(Date.now() - 3 * 3_600_000);
  await eventually("both inputs write the brightness", async () => {
    await report({ state: "OFF", brightness: 100, color_temp: 300, time });
    const { parts } = await gateway.api("GET", "/tidegate/v1/status");
    return parts.some(({ state }) => state === "overlap");
  });
  await visit(page, "#/");
  await page.getByText("The input zigbee overwrites values of discovered devices.").waitFor();
  assert.equal(await page.getByRole("slider").count(), 0);

  await gateway.api("DELETE", "/tidegate/v1/inputs/zigbee");
  await report({ state: "ON", brightness: 100, color_temp: 300 });
  await visit(page, "#/");
  await seeCount(".home-slider", 2);
  assert.match(await page.locator(".home-slider").first().innerText(), /^Brightness/);
  assert.match(await page.locator(".home-value[data-key=state]").innerText(), /Off\s+3 h ago/);
  await seeCount(".overview-problems li", 0);
  await visit(page, "#/devices");
  assert.match(await page.locator(".values").innerText(), /^Light On\s+State Off 3 h ago/);
});
