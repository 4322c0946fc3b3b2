// Sets up a site in the console alone, and then looks at it as a user who may only read.

import assert from "node:assert/strict";
import fs from "node:fs";
import { test } from "node:test";

import {
  AWKWARD_TEXT, PASSWORD, actionsOn, checkPage, eventually, openConsole, startEndpoint, startGateway, visit,
} from "./harness.js";

const MAX_CLICKS = 25;
/** The password field and the button. */
const LOGIN_CLICKS = 2;

/** What an earlier broker has retained for a Zigbee sensor, a Tasmota plug and a Shelly. */
const RETAINED = {
  "homeassistant/sensor/inside/temperature/config": {
    name: "Temperature", state_topic: "zigbee2mqtt/inside", value_template: "{{ value_json.temperature }}",
    unit_of_measurement: "°C", device: { identifiers: ["inside"], name: "inside" },
  },
  "homeassistant/vacuum/robot/config": { name: "Robot", state_topic: "robot/state" },
  "zigbee2mqtt/inside": { temperature: 21.5 },
  "tasmota/discovery/0200000000AA/config": {
    dn: "fan", fn: ["fan"], hn: "fan", mac: "0200000000AA", md: "Plug", t: "fan", ft: "%prefix%/%topic%/",
    tp: ["cmnd", "stat", "tele"], rl: [1], state: ["OFF", "ON"], onln: "Online", ofln: "Offline", so: {}, ver: 1,
  },
  "shellies/shelly1-0000AB/online": true,
};

/** Connects the Tasmota plug. `power` is the state of its relay. */
async function connectFan(gateway) {
  const client = await gateway.mqtt();
  const fan = { power: "OFF" };
  client.on("message", (topic, payload) => {
    if (topic.includes("POWER") && payload.length > 0) fan.power = payload.toString();
    client.publish("stat/fan/RESULT", JSON.stringify({ POWER: fan.power }));
  });
  await client.subscribeAsync("cmnd/fan/#");
  return fan;
}

test("setting up a site", async (t) => {
  const [gateway, office, influx] = await Promise.all([startGateway(t), startGateway(t), startEndpoint(t)]);
  const retained = Object.entries(RETAINED).map(([topic, json]) =>
    ({ topic, qos: 1, payloadBase64: Buffer.from(JSON.stringify(json)).toString("base64") }));
  await gateway.api("POST", "/tidegate/v1/import", { retained });
  const client = await gateway.mqtt();
  const fan = await connectFan(gateway);
  const page = await openConsole(t, gateway);
  const { click, confirm, follow, label, row, see, seePage, seeToast } = actionsOn(page);
  const open = (name) => page.getByRole("navigation").getByRole("link", { name }).click();
  const pick = (name) => page.getByRole("dialog").getByRole("button", { name }).click();
  const report = (temperature) => client.publishAsync("zigbee2mqtt/inside", JSON.stringify({ temperature }));

  /** Types as a user without the Tab key would. */
  async function type(name, text) {
    if (!(await label(name).evaluate((control) => control === document.activeElement))) await label(name).click();
    await page.keyboard.insertText(text);
  }

  await t.test(`discovery, a switch, a rule and InfluxDB take at most ${MAX_CLICKS} clicks`, async (t) => {
    await page.evaluate(() => addEventListener("pointerdown", () => (window.clicks = (window.clicks ?? 0) + 1)));
    await see("tidegate import mosquitto");
    await see("Add Shelly devices");
    await see("Add Zigbee2MQTT / ESPHome devices");
    await checkPage(page, "discovery-offers");
    // Creating the input waits while its plugin compiles.
    const inputs = (url) => url.pathname.endsWith("/v1/inputs/tasmota");
    const held = new Promise((resolve) => void page.route(inputs, resolve, { times: 1 }));
    await click("Add all");
    const creation = await held;
    await page.waitForResponse("**/v1/discovery");
    await checkPage(page, "discovery-preparing");
    await see("Preparing…");
    await creation.continue();
    for (const name of ["homeassistant", "tasmota", "shelly"]) await see(`Review ${name}`);
    await checkPage(page, "discovery-approval");
    await visit(page, "#/");
    await see("Approve all");
    assert.equal(await page.getByText("tidegate input approve").count(), 0);
    await click("Approve all");
    await see("21.5");
    await page.getByRole("switch").click();
    await eventually("the fan is on", () => fan.power === "ON");

    await open("Rules");
    await follow("New rule");
    await type("Name", "ventilate");
    await click("Add a value");
    await pick(/^Temperature/);
    await type("Second value", "30");
    await click("Set a value", label("Then"));
    await pick(/^Switch/);
    await click("Switch back");
    await click("Create rule");
    await seePage("ventilate");

    await open("Outputs");
    await follow("New output");
    await follow("InfluxDB");
    await type("Name", "influx");
    await type("Server URL", influx.url);
    await type("Bucket or database", "greenhouse");
    await click("Create output");
    await see(`${new URL(influx.url).host} is not allowed yet`);
    await checkPage(page, "allow-address");
    await click("Allow it and save");
    await seePage("influx");
    const clicks = LOGIN_CLICKS + await page.evaluate(() => window.clicks);
    t.diagnostic(`${clicks} clicks`);
    assert.ok(clicks <= MAX_CLICKS, `${clicks} clicks`);

    await report(31.25);
    await eventually("InfluxDB has the reading", () => influx.bodies.join().includes("31.25"));
    await eventually("the fan is on", () => fan.power === "ON");
    await report(20);
    await eventually("the rule has switched the fan off", () => fan.power === "OFF");
  });

  await t.test("a refused device gets a user with its short password, and only its own topics", async () => {
    const login = { username: "plug", password: "shelly1", protocolVersion: 5, clientId: AWKWARD_TEXT };
    await assert.rejects(gateway.mqtt(login), /Bad User Name or Password|Not authorized/);
    await open("Users");
    await see("Unknown user");
    await checkPage(page, "users");
    await follow("Create this user");
    await label("Password").fill(login.password);
    await label("Your own password").fill("a wrong one");
    await label("Publish").fill("a/#/b");
    await click("Create user");
    await see("Your own password is wrong.");
    await label("Your own password").fill(PASSWORD);
    await click("Create user");
    await see("The user was saved, but not its MQTT permissions");
    await checkPage(page, "user-device");
    assert.doesNotMatch(await page.evaluate(() => JSON.stringify(sessionStorage)), /shelly1|horse/);
    await label("Publish").fill("tele/{user}/#\nhomeassistant/#\n");
    await click("Create user");
    await see("plug", row("MQTT only"));
    const plug = await gateway.mqtt(login);
    await plug.publishAsync("tele/plug/STATE", "{}", { qos: 1 });
    await assert.rejects(plug.publishAsync("tele/fan/STATE", "{}", { qos: 1 }), /Not authorized/);
    const announcement = JSON.stringify({ name: AWKWARD_TEXT, state_topic: "tele/fan/STATE" });
    await plug.publishAsync("homeassistant/sensor/foreign/config", announcement, { qos: 1, retain: true });
  });

  await t.test("a discovery input lists what it does not use, and is edited and created in the form", async () => {
    await visit(page, "#/inputs/homeassistant");
    await see("plug", row("Refused"));
    await see("vacuum", row("Unusable"));
    await checkPage(page, "discovery-input");
    await label("State").selectOption("Refused: 1");
    await row("Unusable").waitFor({ state: "detached" });
    await follow("Edit");
    await label("Maximum number of devices to create").fill("77");
    await click("Save");
    await see("Create up to 77");
    await gateway.api("DELETE", "/tidegate/v1/inputs/shelly");
    await visit(page, "#/inputs?new=true");
    await label("Name").fill("relays");
    await label("Read from").selectOption("discovery");
    await label("Format").selectOption("Shelly");
    await click("Create input");
    await see("Discovery: Shelly");
  });

  await t.test("Sparkplug gets another broker and a filter, and keeps them while disabled and edited", async () => {
    await gateway.api("PUT", `/tidegate/v1/allowed-destinations/${gateway.addresses.mqtt}`);
    const url = `mqtt://${gateway.addresses.mqtt}`;
    await visit(page, "#/inputs?new=true");
    await label("Name").fill("plant");
    await label("Read from").selectOption("discovery");
    await label("Format").selectOption("Sparkplug B");
    await label("Read another broker").check();
    await label("Broker URL").fill(url);
    await label("Topic filter").fill("spBv1.0/hall/#");
    await click("Create input");
    await see(`Discovery: Sparkplug B at ${url}`);
    await click("Disable");
    await confirm("Disable");
    await see(/^Disabled$/);
    await follow("Edit");
    await label("Maximum number of devices to create").fill("78");
    await click("Save");
    await see("Create up to 78");
    const { broker, topic, enabled } = await gateway.api("GET", "/tidegate/v1/inputs/plant");
    assert.deepEqual([broker.url, topic, enabled], [url, "spBv1.0/hall/#", false]);
  });

  await t.test("an edit keeps imported permissions, and a user is deleted", async () => {
    const target = "/tidegate/v1/mqtt/permissions/plug";
    const acl = ["pattern readwrite living room/%u"];
    await gateway.api("PUT", target, { acl });
    await visit(page, "#/users/plug");
    await label("Deny").fill("secret/#");
    await click("Save");
    await seePage("Users");
    const expected = { user: "plug", publish: [], subscribe: [], deny: ["secret/#"], acl };
    assert.deepEqual(await gateway.api("GET", target), expected);
    await follow("plug");
    await click("Delete");
    await confirm("Delete");
    await seePage("Users");
    assert.equal(await row("MQTT only").count(), 0);
  });

  await t.test("a bridge keeps its password through an edit, and carries what the explorer publishes", async () => {
    // The bridge lets another broker publish here.
    async function confirmWithPassword() {
      await label("Your own password").fill(PASSWORD);
      await confirm("Confirm");
    }
    await open("Bridges");
    await follow("New bridge");
    await label("Name").fill("office");
    await label("Address").fill(`mqtt://${office.addresses.mqtt}`);
    await label("User").fill("admin");
    await label("Password").fill(PASSWORD);
    await label("Send").fill(`notes/#\n${AWKWARD_TEXT}`);
    await label("Receive").fill("orders/#");
    await click("Create bridge");
    await click("Allow it and save");
    await confirmWithPassword();
    await follow("Edit");
    await page.getByText("More settings").click();
    await label("Prefix on the other broker").fill("site1/");
    await label("Notification topic").fill("site1/online");
    await label("Notify only this broker").selectOption("Yes");
    await checkPage(page, "bridge-form");
    await click("Save");
    await confirmWithPassword();
    await see("Connected");
    await see("site1/online");
    await see("notes/# (remote: site1/notes/#)");
    await checkPage(page, "bridges");

    await open("MQTT explorer");
    await click("Publish");
    await label("Topic").fill("notes/door");
    await label("Payload").fill(AWKWARD_TEXT);
    await label("Retain").check();
    await checkPage(page, "publish");
    await confirm("Publish");
    await seeToast("Published to 1 subscriber.");
    const { topic, payload } = await eventually("the other broker has retained the message", async () =>
      (await office.api("GET", "/tidegate/v1/mqtt/retained")).messages[0]);
    assert.deepEqual([topic, payload], ["site1/notes/door", AWKWARD_TEXT]);
  });

  await t.test("a user who may only read sees the setup, and no way to change it", async (t) => {
    await visit(page, "#/users?new=true&name=reader");
    await page.getByLabel("A device: it can use only MQTT").uncheck();
    const checkedRoles = () => page.locator("input[name^=ROLE_]:checked").evaluateAll((boxes) =>
      boxes.map((box) => box.name).filter((name) => !name.endsWith("_READ")));
    await click("Collector");
    assert.deepEqual(await checkedRoles(), ["ROLE_TIDEGATE_POINT_WRITE"]);
    await click("Staff");
    assert.deepEqual((await checkedRoles()).sort(), ["ROLE_ALARM_ADMIN", "ROLE_TIDEGATE_VALUE_SET"]);
    await click("Read only");
    for (const name of ["Password", "Your own password"]) await label(name).fill(PASSWORD);
    await checkPage(page, "user-person");
    await click("Create user");
    await see("Read only", row("reader"));
    await gateway.api("PUT", "/tidegate/v1/inputs/plain", { topic: "plain/#", decoder: { plugin: "json" } });
    const { consumers: [{ id }] } = await gateway.api("GET", "/tidegate/v1/consumers");

    const reader = await openConsole(t, gateway, { user: "reader" });
    const refused = [];
    reader.on("response", (response) => response.status() >= 400 && refused.push(response.url()));
    const textsByPage = {
      inputs: "Discovery: Tasmota", "inputs/homeassistant": "zigbee2mqtt/inside", "inputs/plain": "plain/#",
      rules: "ventilate", "rules/ventilate": "Last firings", outputs: "influx", [`outputs/${id}`]: influx.url,
      plugins: "threshold", "plugins/json": "plain", bridges: "orders/#",
    };
    for (const [address, text] of Object.entries(textsByPage)) {
      await visit(reader, `#/${address}`);
      await see(text, reader.getByRole("main"));
      const buttons = await reader.locator("main .button").allTextContents();
      assert.deepEqual(buttons, address === `outputs/${id}` ? ["Show waiting messages", "Watch"] : [], address);
      if (/^(rules|outputs)\//.test(address)) await checkPage(reader, `read-only-${address.split("/")[0]}`);
    }
    for (const address of ["users", "settings", "bridges/office/edit", "rules?new", "inputs?new", "outputs/new"]) {
      await visit(reader, `#/${address}`);
      await see("This page needs ROLE_", reader);
    }
    assert.deepEqual(refused, []);
  });

  await t.test("an operator downloads a backup, and allows and removes addresses", async () => {
    await open("Settings");
    await click("Download a backup");
    await label("Your own password").fill(PASSWORD);
    const [download] = await Promise.all([page.waitForEvent("download"), confirm("Confirm")]);
    const backup = fs.readFileSync(await download.path(), "latin1");
    assert.ok(backup.startsWith("SQLite format 3") && backup.includes("ventilate"));
    await label("Host and port").fill(office.addresses.http);
    await click("Allow");
    await row(office.addresses.http).waitFor();
    await checkPage(page, "settings");
    await click(`Remove the address ${office.addresses.mqtt}`);
    await confirm("Remove");
    await row(office.addresses.mqtt).waitFor({ state: "detached" });
    await client.publishAsync("notes/door", "open", { qos: 1 });
    await open("Bridges");
    await see("Failing");
    await click("Delete the bridge office");
    await confirm("Delete");
    await see("No bridges yet");
  });

  await t.test("none of these changes has brought back the older, retained reading", async () => {
    const { status } = await gateway.api("GET", "/tidegate/v1/rules/ventilate");
    assert.deepEqual(status.instances[0].values, { inside_temperature: 20 });
  });
});
