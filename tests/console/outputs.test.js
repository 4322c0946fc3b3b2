// An output with its own queue, and held messages. `delivery.test.js` covers the destinations and dead letters.

import assert from "node:assert/strict";
import { test } from "node:test";

import {
  ALLOW_LOOPBACK, AWKWARD_TEXT, PASSWORD, actionsOn, checkPage, eventually, openConsole, startEndpoint, startGateway,
  visit,
} from "./harness.js";

const SCRIPT = '(m) => { if (m.body.t.t.value < 0) throw new Error("below zero"); return true; }';

test("an output with its own queue", async (t) => {
  const [gateway, endpoint] = await Promise.all([startGateway(t, ALLOW_LOOPBACK), startEndpoint(t)]);
  const addDevice = (externalId) => gateway.api("POST", "/inventory/managedObjects",
    { name: externalId, c8y_IsDevice: {}, externalIds: [{ type: "c8y_Serial", externalId }] });
  const [inside, outside] = await Promise.all([addDevice("inside"), addDevice("outside")]);
  const measure = ({ id }, value) => gateway.api("POST", "/measurement/measurements",
    { source: { id }, t: { t: { value } }, type: AWKWARD_TEXT, time: new Date() });
  const page = await openConsole(t, gateway, { address: "#/outputs/new?kind=http" });
  const { click, confirm, follow, label, see, seePage, seeToast } = actionsOn(page);
  const unfold = (hasText) => page.locator("main summary", { hasText }).click();
  const read = () => gateway.api("GET", `/tidegate/v1/consumers/${id}`);
  let id;

  async function expectDelivery(...values) {
    await eventually(`${values} arrive`, () => endpoint.bodies.length >= values.length);
    assert.deepEqual(endpoint.bodies.splice(0).map((body) => JSON.parse(body).t.t.value), values);
  }

  async function discardHeldMessages(address, isSetAside = false) {
    for (const value of [-1, 5]) await measure(inside, value);
    await visit(page, address);
    const held = page.locator(".card", { hasText: "Held messages" });
    await see("below zero", held);
    await see(isSetAside ? "These messages were set aside" : "Waits behind an earlier message", held);
    await checkPage(page, `${address.split("/")[1]}-held`);
    await click("Retry all");
    await seeToast(`0 messages went through; ${isSetAside ? 1 : 2} left.`);
    await click("Discard failing");
    await confirm("Discard");
    await held.waitFor({ state: "hidden" });
    await expectDelivery(5);
  }

  await t.test("is created in one form", async () => {
    await label("Name").fill("hook");
    await label("Address").fill(endpoint.url);
    await label("Device").fill("inside");
    await unfold("Filters and transforms");
    await click("Add a filter");
    await label("Settings of filter 1").fill('{"value": "t", "above": 20}');
    await unfold("Queue");
    await label("Quota in MiB").fill("2");
    await label("Time to live in hours").fill("0.5");
    await label("Measurements").uncheck();
    await click("Create output");
    await see("Choose at least one kind of data.");
    await checkPage(page, "own-queue-form");
    await page.reload();
    await label("Measurements").check();
    await click("Create output");
    await seePage("hook");
    id = page.url().split("/").pop();
    const { ownsQueue, quotaBytes, ttlSeconds } = await read();
    assert.deepEqual([ownsQueue, quotaBytes, ttlSeconds], [true, 2 << 20, 1800]);
    for (const [device, value] of [[outside, 30], [inside, 10], [inside, 25]]) await measure(device, value);
    await expectDelivery(25);
  });

  await t.test("is traced", async () => {
    await follow("Trace a message");
    await page.getByRole("button", { name: '"value":30' }).click();
    await see("The output “hook” does not select it");
    await follow("Trace through all of them");
    await see("Why did a message not arrive?");
    await label("From").selectOption("Stored measurements");
    await page.getByRole("button", { name: '"value":25' }).click();
    await see("The output “hook” gets it");
  });

  await t.test("shows its queue, and keeps the waiting messages through an edit", async () => {
    await visit(page, "#/topics/persistent/output.hook");
    await seePage("hook");
    await click("Pause");
    await see("The output is paused.");
    await measure(inside, 26);
    await click("Show waiting messages");
    await see('"value":26', page.getByRole("dialog"));
    await confirm("Close");
    await follow("Edit");
    await label("Device").fill("");
    await click("Remove filter 1");
    await label("On/off values, texts and availability").check();
    await click("Save");
    await seePage("hook");
    await see("Measurements, On/off values");
    const { quotaBytes, includeStates } = await read();
    assert.deepEqual([quotaBytes, includeStates], [2 << 20, true]);
    await click("Resume");
    await expectDelivery(26);
    await click("Watch");
    await see("Shows the newest");
    await measure(outside, 3);
    await see('"value":3}');
    await expectDelivery(3);
  });

  await t.test("has tags while its format can carry them", async () => {
    async function edit(format, tags) {
      await follow("Edit");
      await label("Format").waitFor({ state: "attached" });
      if (await label("Format").isHidden()) await unfold("More settings");
      await label("Format").selectOption(format);
      if (tags) await label("Tags").fill(tags);
      await click("Save");
      await seePage("hook");
      return (await read()).push.tags;
    }
    assert.deepEqual(await edit("Plain values", "site: north: 1\nhall: 7"), { site: "north: 1", hall: "7" });
    await see("hall: 7, site: north: 1");
    assert.deepEqual(await edit("Plain values"), { site: "north: 1", hall: "7" });
    assert.equal(await edit("Body, metadata in headers"), undefined);
  });

  await t.test("gets a script in the workbench, and lists the messages that it holds", async () => {
    await follow("Open in the workbench");
    await page.getByRole("textbox", { name: "Script", exact: true }).fill(SCRIPT);
    await see("Passed: 5");
    await click("Deploy");
    await see("Deployed hook-filter v1.");
    await visit(page, "#/plugins/hook-filter");
    await page.locator(`a[href="#/outputs/${id}"]`).waitFor();
    await discardHeldMessages(`#/outputs/${id}`, true);
  });

  await t.test("is linked from the overview when it fails, and deleted with its queue", async () => {
    endpoint.status = 503;
    await measure(inside, 1);
    await visit(page, `#/outputs/${id}`);
    await follow("Edit");
    await unfold("More settings");
    await label("Format").selectOption("Plain values");
    await click("Save");
    await seePage("hook");
    await eventually("the format has changed", async () => (await read()).push.format === "values");
    await visit(page, "#/system");
    await page.locator(".overview-problems summary", { hasText: "hook" }).first().click();
    await follow(/^Open the output$/);
    await click("Delete");
    await confirm("Delete");
    await see("No outputs yet");
    assert.deepEqual((await gateway.api("GET", "/tidegate/v1/topics")).topics, []);
    Object.assign(endpoint, { status: 200, bodies: [] });
  });

  await t.test("a subscription's held messages work the same way", async () => {
    const subscription = await gateway.api("POST", "/notification2/subscriptions", {
      context: "tenant",
      subscription: "strict",
      subscriptionFilter: { apis: ["measurements"] },
      tidegate: { filters: [{ plugin: "hook-filter", version: 1 }] },
    });
    await gateway.api("POST", "/tidegate/v1/consumers",
      { subscription: "strict", subscriber: "sink", push: { uri: endpoint.url } });
    await page.reload();
    await seePage("Outputs");
    await discardHeldMessages(`#/subscriptions/${subscription.id}`);
  });
});

test("an output to Home Assistant", async (t) => {
  const gateway = await startGateway(t);
  const page = await openConsole(t, gateway, { address: "#/outputs/new?kind=homeassistant" });
  const { click, follow, label, see, seePage } = actionsOn(page);
  const readPush = async () => (await gateway.api("GET", "/tidegate/v1/consumers")).consumers[0].push;

  await label("Name").fill("ha");
  await label("Devices that it may set").fill("meter, heater");
  await see("needs a permission that names the command topics");
  await checkPage(page, "home-assistant-form");
  await click("Create output");
  await seePage("ha");
  await see("This gateway's broker");
  await checkPage(page, "home-assistant-output");
  assert.deepEqual(await readPush(), { format: "homeassistant", headers: {}, setValues: ["meter", "heater"] });

  await follow("Edit");
  await label("Devices that it may set").fill("*");
  await click("Save");
  await see("All of them");
  assert.equal((await readPush()).setValues, true);
  await visit(page, "#/outputs");
  await see("Current values");
});

test("an output that lets another machine set values asks for the password", async (t) => {
  const gateway = await startGateway(t, ALLOW_LOOPBACK);
  const push = { uri: (await startEndpoint(t)).url, format: "tidegate", user: "north", password: "the-key" };
  const { id } = await gateway.api("POST", "/tidegate/v1/consumers", { subscriber: "centre", paused: true, push });
  const page = await openConsole(t, gateway, { address: `#/outputs/${id}` });
  const { click, confirm, follow, label, see, seePage } = actionsOn(page);
  const setsValues = async () => (await gateway.api("GET", `/tidegate/v1/consumers/${id}`)).push.setValues;

  await follow("Edit");
  await label("Let it set values").waitFor({ state: "attached" });
  await page.locator("main details").evaluateAll((all) => all.forEach((details) => (details.open = true)));
  await label("Let it set values").selectOption({ label: "Yes" });
  await label("Send the causes of problems").selectOption({ label: "Yes" });
  await label("Send InfluxDB series").selectOption({ label: "No" });
  await click("Save");
  await confirm("Cancel");
  await see("This needs your password");

  await click("Save");
  await label("Your own password").fill("not the password");
  await confirm("Confirm");
  await see("Your own password is wrong.");
  await checkPage(page, "password-for-output");
  assert.ok(!(await setsValues()));
  await label("Your own password").fill(PASSWORD);
  await confirm("Confirm");
  await seePage("centre");
  assert.equal(await setsValues(), true);
  const { series, statusDetails } = (await gateway.api("GET", `/tidegate/v1/consumers/${id}`)).push;
  assert.deepEqual({ series, statusDetails }, { series: false, statusDetails: true });
});
