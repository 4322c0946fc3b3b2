// The workbench.

import assert from "node:assert/strict";
import { test } from "node:test";

import { filtersOverlap, matchesFilter } from "../../gateway/console/lib/mqtt.js";
import { highlight } from "../../gateway/console/pages/workbench/highlight.js";
import { narrow, propose } from "../../gateway/console/pages/workbench/proposal.js";
import {
  ALLOW_LOOPBACK, AWKWARD_TEXT, PASSWORD, actionsOn, checkPage, eventually, openConsole, startEndpoint, startGateway,
  visit,
} from "./harness.js";

test("proposed filters select all devices of a kind", () => {
  for (const [topic, payload, filter, plugin = "json"] of [
    ["tele/plug1/SENSOR", "{}", "tele/+/SENSOR"],
    ["zigbee2mqtt/window", "{}", "zigbee2mqtt/#"],
    ["zigbee2mqtt/kitchen/window", "{}", "zigbee2mqtt/#"],
    ["zigbee2mqtt/lamp/set", "{}", "zigbee2mqtt/#"],
    ["tele/plug/LWT", "Online", "tele/+/+"],
    ["shellies/plug-7/relay/0/command", "on", "shellies/#"],
    ["N/gx/battery/1/Soc", '{"value":80}', "N/#"],
    ["diy/cellar", "T=21.5;H=40", "diy/+"],
    ["hall/light", "ON", "+/light"],
    ["shellyplus1-a8/events/rpc", "{}", "+/events/rpc"],
    ["shellies/plug-7/relay/0/power", "5", "shellies/+/relay/0/power"],
    ["node/sensor/temp/state", "21", "+/sensor/+/state"],
    ["application/7/device/00aa/event/up", "{}", "application/7/device/+/event/up"],
    ["hall/temp", "21.5", "+/temp"],
    ["sensors/kitchen", '{"t":1}', "sensors/+"],
    ["v1/pump7/motor/data", "{}", "v1/+/motor/data"],
    ["senml/a", '[{"bn":"a:","n":"t","v":1}]', "senml/+", "senml"],
    ["plant/#", "", "plant/#"],
    ["boiler", "1", "boiler"],
  ]) {
    const proposal = propose(topic, payload);
    assert.deepEqual([proposal.filter, proposal.plugin], [filter, plugin]);
    assert.ok(matchesFilter(filter, topic) && /^[a-z][a-z\d-]*$/.test(proposal.name), topic);
  }
  assert.ok(matchesFilter("a/#", "a") && !matchesFilter("a/+", "a") && !matchesFilter("#", "$SYS/x"));
});

test("a narrowed proposal keeps the device's name, and overlaps are found in both directions", () => {
  const { filter, settings } = narrow(propose("tele/plug1/SENSOR", "{}"), "tele/plug1/SENSOR");
  assert.deepEqual([filter, settings.device], ["tele/plug1/SENSOR", "plug1"]);
  for (const [first, second, overlap] of [
    ["a/+/c", "a/b/+", true], ["a/#", "a", true], ["a/+", "a", false], ["a/b", "a/c", false], ["#", "$SYS/x", false],
  ]) {
    assert.deepEqual([filtersOverlap(first, second), filtersOverlap(second, first)], [overlap, overlap], first);
  }
});

test("highlighting keeps every character", () => {
  const text = "const a = /[\"]/g; /* b\n\n*/ `c\n${d}` 'open\n\u{1f30a} 1 / 2 // e";
  const lines = highlight(text);
  assert.equal(lines.map((tokens) => tokens.map(([, part]) => part).join("")).join("\n"), text);
  assert.deepEqual([lines[0][0], lines[2][0]], [["keyword", "const"], ["comment", "*/"]]);
});

test("the workbench", async (t) => {
  const gateway = await startGateway(t, ALLOW_LOOPBACK);
  const endpoint = await startEndpoint(t);
  const client = await gateway.mqtt();
  const publish = (topic, payload) => client.publishAsync(topic, payload, { qos: 1 });
  const report = (device, Power) =>
    publish(`tele/${device}/SENSOR`, JSON.stringify({ ENERGY: { Power, Voltage: 231, Total: 12.5 } }));
  const input = () => gateway.api("GET", "/tidegate/v1/inputs/tasmota");
  const page = await openConsole(t, gateway, { address: "#/workbench" });
  const { click, confirm, label, see, seeToast } = actionsOn(page);
  const editor = page.getByRole("textbox", { name: "Script", exact: true });
  const results = page.locator(".workbench-preview");
  const dialog = page.getByRole("dialog");
  const edit = async (from, to) => editor.fill((await editor.inputValue()).replace(from, to));
  // Each step builds on the one before, so the first failure ends the test.
  const step = async (name, run) => {
    let hasPassed = false;
    await t.test(name, (t) => run(t).then(() => (hasPassed = true)));
    if (!hasPassed) t.diagnostic(await page.locator("body").innerText());
    assert.ok(hasPassed, name);
  };

  await step("one click turns a Tasmota topic into an input, and leads to the chart", async () => {
    await checkPage(page, "workbench-start");
    await report("plug1", 40);
    await report(AWKWARD_TEXT, 7);
    await page.getByLabel("MQTT topic or filter").fill("tele/plug1/SENSOR");
    await click("Continue");
    await see("40 W", results);
    await see(AWKWARD_TEXT, results.locator("strong"));
    await checkPage(page, "workbench-new-input");

    await label("Device").fill("plug-{1}");
    await see("plug-plug1", results);
    await label("Device").fill("{1}");
    await click("Deploy");
    await see("Waiting for the first message");
    const { topic, decoder } = await input();
    assert.deepEqual([topic, decoder.settings.device], ["tele/+/SENSOR", "{1}"]);
    await report("plug1", 41);
    const link = await page.getByRole("link", { name: "Chart of plug1" }).getAttribute("href");
    const { managedObject } = await gateway.api("GET", "/identity/externalIds/c8y_Serial/plug1");
    assert.equal(link, `#/devices/${managedObject.id}`);

    await visit(page, "#/workbench?topic=tele/plug1/SENSOR");
    await click("Deploy");
    await see("The input tasmota already reads such topics.", dialog);
    await confirm("Cancel");
    await see("already reads this topic");
    await page.getByLabel("Name of the input").fill("tasmota");
    await click("Deploy");
    await see("The input tasmota already exists");
  });

  await step("the editor indents, marks errors, and keeps its draft", async () => {
    await visit(page, "#/workbench?input=tasmota");
    await page.getByLabel("Plugin").selectOption("Write a JavaScript decoder");
    await see("1 result differs from deployed");
    const starter = await editor.inputValue();

    await page.getByLabel("Name of the script").press("Tab");
    await page.keyboard.press("Tab");
    assert.equal(await editor.inputValue(), starter, "tabbing through the page changes nothing");
    await editor.fill("");
    await page.keyboard.type("export function onMessage() {\nreturn 1 +;\n}");
    await page.keyboard.press("Home");
    await page.keyboard.press("Tab");
    assert.equal(await editor.inputValue(), "export function onMessage() {\n  return 1 +;\n  }");
    await page.keyboard.press("Escape");
    await page.keyboard.press("Tab");
    assert.equal(await editor.evaluate((area) => area === document.activeElement), false);
    await click("Line 2");
    assert.equal(await page.locator(".workbench-marked").textContent(), "  return 1 +;");
    assert.equal(await editor.evaluate((area) => area.value[area.selectionStart]), ";");

    await gateway.kill();
    await editor.fill(starter.replace("  return", '  console.log("volts", data.ENERGY.Voltage);\n  return'));
    await see("Your draft is kept");
    await click("Deploy");
    await see("The gateway is unreachable.", page.locator(".page [role=alert]"));
    await gateway.start();
    await dialog.getByLabel("Password").fill(PASSWORD);
    await page.keyboard.press("Enter");
    await see("volts 231", results);
    await page.locator(".page [role=alert]").waitFor({ state: "detached" });
    await page.reload();
    await see("volts 231", results);
    await click("Deploy");
    await see("Deployed tasmota v1.");
  });

  const device = await gateway.mqtt();
  const send = (name, payload) => device.publishAsync(`tele/${name}/SENSOR`, JSON.stringify(payload), { qos: 1 });

  await step("a fix releases held messages", async () => {
    await send("plug2", { Note: AWKWARD_TEXT });
    await send("plug2", { ENERGY: { Power: 9, Voltage: 229 } });
    await see("1 message is held");
    await eventually("the later message is decoded", async () => (await input()).status.waitingMessages === 0);
    assert.equal((await input()).status.setAsideMessages, 1);
    assert.equal(await page.getByText("is storing device data").count(), 0);
    await click("Load newer");
    await page.getByRole("button", { name: "Line 6" }).waitFor();
    await checkPage(page, "workbench-held");
    await edit("  console", "  if (!data.ENERGY) return [];\n  console");
    await see("No data: 1", results);
    await click("Deploy");
    await see("Deployed tasmota v2.");
    await eventually("the messages are released", async () => (await input()).status.heldMessages === 0);
    await gateway.api("GET", "/identity/externalIds/c8y_Serial/plug2");
  });

  await step("a canary is compared, rolled back and promoted, and an old version restored", async () => {
    const startCanary = async () => {
      await click("Run as canary");
      await dialog.getByLabel("Share of the devices").selectOption("100 %");
      await click("Start the canary");
      await see("handles 100 % of the devices");
    };
    await edit("data.ENERGY?.Power", "data.ENERGY.Power / 1000");
    await startCanary();
    await click("Roll back");
    await seeToast("Rolled back the canary.");
    await startCanary();
    await send("plug1", { ENERGY: { Power: 500 } });
    await page.locator(".stat", { hasText: /^Different1$/ }).waitFor();
    await checkPage(page, "workbench-canary");
    await click("Promote");
    await see("Deployed tasmota v3.");
    assert.ok(await page.getByRole("button", { name: "Deploy", exact: true }).isDisabled());
    await click("Roll back to version 1");
    await see("Deployed tasmota v1.");
    assert.equal((await input()).decoder.version, 1);
  });

  await step("a subscription gets a filter, a transform and a processor", async () => {
    const { id } = await gateway.api("POST", "/notification2/subscriptions", {
      context: "tenant", subscription: "cloud", subscriptionFilter: { apis: ["measurements"] },
    });
    const addStep = async (world, expected) => {
      await page.getByRole("link", { name: `Add a ${world}` }).click();
      await see(expected, results);
    };
    await eventually("all readings are stored", async () =>
      (await gateway.api("GET", "/measurement/measurements")).measurements.length === 3);
    await visit(page, `#/workbench?subscription=${id}`);
    await editor.fill("(message) => message.body.ENERGY.Power.value > 10");
    await see("Dropped: 2", results);
    await see("Passed: 1", results);
    await click("Deploy");
    await see("Deployed cloud-filter v1.");

    // Only the message that passes the filter reaches the transform.
    await addStep("transform", "Changed: 1");
    await see('"plug1"', results.locator("ins"));
    await page.getByRole("main").getByText("Settings", { exact: true }).click();
    await page.getByLabel("Settings as JSON").fill('{"serial": 8949020000012345678}');
    await checkPage(page, "workbench-transform");
    await click("Deploy");
    await see("Deployed cloud-transform v1.");
    await addStep("processor", "perMinute");
    await page.getByLabel("Plugin").selectOption("window (built in)");
    await see("ENERGY.Power.max", results);
    await click("Deploy");
    await see("Deployed window.");
    const { tidegate } = await gateway.api("GET", `/notification2/subscriptions/${id}`);
    const names = [...tidegate.filters, ...tidegate.transforms].map(({ plugin }) => plugin);
    assert.deepEqual(names, ["cloud-filter", "cloud-transform", "window"]);
    await page.getByRole("link", { name: "2. cloud-transform" }).click();
    await editor.waitFor();
    assert.match(await page.getByLabel("Settings as JSON").inputValue(), /8949020000012345678/);
  });

  await step("a promoted canary releases the held messages of a subscription", async () => {
    const { id } = await gateway.api("POST", "/notification2/subscriptions", {
      context: "tenant", subscription: "strict", subscriptionFilter: { apis: ["measurements"] },
      tidegate: { filters: [{ plugin: "cloud-filter" }] },
    });
    await gateway.api("POST", "/tidegate/v1/consumers", {
      subscription: "strict", subscriber: "sink", push: { uri: endpoint.url },
    });
    const { managedObject } = await gateway.api("GET", "/identity/externalIds/c8y_Serial/plug1");
    await gateway.api("POST", "/measurement/measurements", {
      source: { id: managedObject.id }, type: "climate", time: new Date(), air: { T: { value: 21 } },
    });
    await visit(page, `#/workbench?subscription=${id}`);
    await see("1 message is held");
    await see("cloud-filter: TypeError");
    await editor.fill("(message) => message.type === 'climate'");
    await click("Run as canary");
    await click("Start the canary");
    await click("Promote");
    await see("Deployed cloud-filter v2.");
    await eventually("the held message arrives", () => endpoint.bodies.some((body) => body.includes("climate")));
    await click("Remove step");
    await confirm("Remove");
    await page.getByLabel("Name of the script").waitFor();
    assert.deepEqual((await gateway.api("GET", `/notification2/subscriptions/${id}`)).tidegate?.filters ?? [], []);
  });

  await step("a step is tried with its stored secret", async () => {
    const { id } = await gateway.api("POST", "/notification2/subscriptions", {
      context: "tenant", subscription: "signed", subscriptionFilter: { apis: ["measurements"], typeFilter: "climate" },
      tidegate: { filters: [{ plugin: "cloud-filter", settings: { token: "s3cret" } }] },
    });
    await visit(page, `#/workbench?subscription=${id}`);
    await editor.fill("(message, settings) => settings.token !== 's3cret'");
    await see("Dropped: 1", results);
  });

  await step("a webhook is tried on a pasted uplink, and shows its secret", async () => {
    await visit(page, "#/workbench?webhook");
    await see("No messages yet");
    await page.getByLabel("Plugin").selectOption("Paste a LoRaWAN codec");
    await click("Paste a message");
    await dialog.getByLabel("Payload").fill('{"deviceInfo":{"devEui":"00aa11bb22cc33dd"},"fPort":1,"data":"Kg=="}');
    await click("Add");
    await see("00aa11bb22cc33dd", results.locator("strong"));
    await edit("bytes[0]", "bytes[1].oops");
    await click("Deploy");
    await see("The draft fails on 1 message", dialog);
    // Behind a reverse proxy, the gateway's idea of its address differs from the page's.
    await page.route("**/tidegate/v1/inputs/webhook", async (route) => {
      const response = await route.fetch();
      await route.fulfill({ response, body: (await response.text()).replace("/tidegate/", "/wrong/tidegate/") });
    });
    await confirm("Deploy");
    const [, secret, url] = /Bearer (\S+)'.* (\S+)$/.exec(await page.locator(".copyable pre").textContent());
    await page.unroute("**/tidegate/v1/inputs/webhook");
    assert.equal((await fetch(url, { method: "POST", headers: { Authorization: `Bearer ${secret}` } })).status, 202);
    assert.ok(!(await page.evaluate(() => JSON.stringify(sessionStorage))).includes(secret));
  });

  await step("saving a plugin does not deploy it", async () => {
    await visit(page, "#/workbench?plugin=tasmota");
    await edit("/ 1000", "* 2");
    await see("82", results.locator("dd"));
    await click("Save new version");
    await see("4 versions of tasmota");
    assert.equal((await input()).decoder.version, 1);
  });

  await step("proposed settings keep switches and add units", async () => {
    const relay = { id: 0, output: true, apower: 8, aenergy: { total: 5, minute_ts: 1_700_000_000 } };
    for (const [topic, payload, name, values] of [
      ["zigbee2mqtt/kitchen/window", { contact: true, battery: 90 }, "kitchen/window", ["1", "90 %"]],
      ["plus1/events/rpc", { params: { "switch:0": relay } }, "plus1", ["1", "5 Wh", "8 W"]],
      ["plus1/status/switch:0", relay, "plus1", ["1", "5 Wh", "8 W"]],
      ["N/gx/battery/1/Soc", { value: 80, max: 100 }, "gx", ["80"]],
    ]) {
      await device.publishAsync(topic, JSON.stringify(payload), { qos: 1 });
      await visit(page, `#/workbench?topic=${topic}`);
      assert.equal(await results.locator("strong").textContent(), name);
      assert.deepEqual((await results.locator("dd").allTextContents()).sort(), values);
      if ("contact" in payload) assert.deepEqual(await results.locator("dt").allTextContents(), ["battery", "contact"]);
    }
  });

  await step("results show values that are left out, and settings that match no sample", async () => {
    await device.publishAsync("cellar/a", JSON.stringify({ ts: Date.now(), t: 1 }), { qos: 1 });
    await device.publishAsync("cellar/b", JSON.stringify({ t: 2, mode: AWKWARD_TEXT }), { qos: 1 });
    await visit(page, "#/workbench?topic=cellar/a");
    await see("`mode` is left out", results);
    await see(AWKWARD_TEXT, results.locator(".workbench-values"));
    await label("Time").fill("/clock");
    await see("no payload has had `/clock`", results);
    await checkPage(page, "workbench-notices");
    await label("Time").fill("/ts");
    await results.getByText("no payload has had").waitFor({ state: "detached" });
  });

  await step("a text payload is ignored or gets a script, whose values must be series", async () => {
    await device.publishAsync("esp/net/ip_address/state", "10.0.0.7", { qos: 1 });
    await visit(page, "#/workbench?topic=esp/net/ip_address/state");
    await see("Fails: 1", results);
    await checkPage(page, "workbench-text");
    await click("Ignore this topic");
    await see("No data: 1", results);
    assert.equal(await label("Exclude").inputValue(), "ip_address");
    await label("Exclude").fill("uptime, version");
    await click("Write a JavaScript decoder");
    await see("Decoded: 1", results);
    await edit(/return \{[^;]*;/, `return [{ cumulocityType: "measurement", externalSource: [{ externalId: device }],
      payload: { type: "telemetry", temperature: { value: 21.5 }, humidity: 40 } }];`);
    await see("Series missing: 1", results);
    await see("group: {name: {value", results);
  });

  await step("a stale page undoes no deployment, and faults can be dropped", async () => {
    const target = "/tidegate/v1/inputs/tasmota";
    await visit(page, "#/workbench?input=tasmota");
    await label("On a fault").selectOption("drop");
    await gateway.api("PUT", `${target}/canary`, { plugin: "tasmota", version: 2, share: 1 });
    await click("Deploy");
    await see("Someone else has changed the canary");
    await gateway.api("PUT", target, { topic: "tele/+/+", decoder: { plugin: "tasmota", version: 2 } });
    await click("Deploy");
    await see("Someone else has changed this input");
    assert.equal((await input()).decoder.version, 2);
    await page.reload();
    await click("Deploy");
    await confirm("Deploy");
    await see("Deployed tasmota v1.");
    const { topic, onFault } = await input();
    assert.deepEqual([topic, onFault], ["tele/+/+", "drop"]);
  });

  await step("users without the roles can look, but not deploy", async (t) => {
    await gateway.addUser("reader", ["NOTIFICATION_2_ADMIN"]);
    const other = await openConsole(t, gateway, { user: "reader", address: "#/workbench?plugin=tasmota" });
    assert.equal(await other.getByRole("textbox", { name: "Script" }).isEditable(), false);
    await see("saving needs the role ROLE_TIDEGATE_PLUGIN_ADMIN", other);
    assert.equal(await other.getByRole("button", { name: /Save|Deploy|Roll back/ }).count(), 0);
    await visit(other, "#/workbench?topic=hall/temp");
    await see("deploying needs the role ROLE_TIDEGATE_INPUT_ADMIN", other);
    assert.equal(await other.getByRole("button", { name: "Deploy" }).count(), 0);
  });

  await visit(page, "#/workbench");
  await checkPage(page, "workbench-start-busy");

  await step("next to discovered devices, only the selected topic is proposed", async () => {
    await gateway.api("PUT", "/tidegate/v1/inputs/home", { discovery: "homeassistant" });
    const door = { state_topic: "zigbee2mqtt/door", name: "Contact", device: { identifiers: ["door"], name: "door" } };
    await device.publishAsync("homeassistant/binary_sensor/door/contact/config", JSON.stringify(door), { qos: 1 });
    await eventually("the door is discovered",
      async () => (await gateway.api("GET", "/tidegate/v1/inputs/home")).status.discovery.active > 0);
    await device.publishAsync("zigbee2mqtt/radiator", '{"local_temperature":19.5}', { qos: 1 });
    await visit(page, "#/workbench?topic=zigbee2mqtt/radiator");
    await see("This reads only the selected topic");
    await see("19.5", results);
    assert.equal(await page.getByLabel("Topic filter").inputValue(), "zigbee2mqtt/radiator");
    await page.getByLabel("Topic filter").fill("zigbee2mqtt/#");
    await click("Deploy");
    await see("The input home already reads such topics.", dialog);
    await confirm("Cancel");
    await gateway.api("DELETE", "/tidegate/v1/inputs/home");
  });
});
