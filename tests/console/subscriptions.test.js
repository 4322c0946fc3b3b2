// A subscription for one device, and the dead letters and replays of the program that reads it.

import assert from "node:assert/strict";
import { test } from "node:test";

import { AWKWARD_TEXT, actionsOn, checkPage, eventually, openConsole, startGateway, visit } from "./harness.js";

const NAME = "hot-readings_1";
const SUBSCRIPTION = `/tidegate/v1/subscriptions/${NAME}`;
const TOPIC = `/tidegate/v1/topics/persistent/${NAME}`;
const SELECTION = { includeStates: true, onlyDevice: AWKWARD_TEXT, onlyDeviceIdType: "label" };

test("a subscription for a program", async (t) => {
  const gateway = await startGateway(t);
  const page = await openConsole(t, gateway, { address: "#/subscriptions/new" });
  const { click, confirm, follow, label, row, see, seePage, seeToast } = actionsOn(page);
  const dialog = page.getByRole("dialog");
  const deadLetters = page.locator(".card", { hasText: "Dead letters of worker" });
  const device = await gateway.api("POST", "/inventory/managedObjects", { name: "inside" });
  const measure = (value) => gateway.api("POST", "/measurement/measurements",
    { source: { id: device.id }, type: AWKWARD_TEXT, time: new Date().toISOString(), T: { T: { value } } });
  let address;
  let worker;

  async function readSelection() {
    const { includeStates, onlyDevice, onlyDeviceIdType } = (await gateway.api("GET", SUBSCRIPTION)).tidegate;
    return { includeStates, onlyDevice, onlyDeviceIdType };
  }

  async function connectWorker() {
    const client = await gateway.mqtt({ clientId: "worker" });
    const values = [];
    client.on("message", (_, payload) => values.push(JSON.parse(payload).body.T.T.value));
    await client.subscribeAsync(`notification2/${NAME}/message`, { qos: 1 });
    return { client, values };
  }

  await t.test("is created for an external ID that no device has yet", async () => {
    // With an existing queue, the form does not apply a site.
    await gateway.api("PUT", TOPIC, { ttlSeconds: 600 });
    await label("Name").fill(NAME);
    await label("Devices").selectOption("One device, by external ID");
    await label("External ID").fill(AWKWARD_TEXT);
    await label("Type of the ID").fill("label");
    await label("On/off values, texts and availability").check();
    await click("Add a filter");
    await label("Settings of filter 1").fill('{"value": "/T/T/value", "above": 20}');
    await checkPage(page, "subscription-form-device");
    await click("Create subscription");
    await seePage(NAME);
    address = new URL(page.url()).hash;
    await see(/onerror.* \(label\)$/);
    await see(`notification2/${NAME}/message`);
    assert.deepEqual((await gateway.api("GET", SUBSCRIPTION)).subscriptionFilter.apis, ["measurements"]);
    assert.deepEqual(await readSelection(), SELECTION);
  });

  await t.test("keeps its selection when the form or the workbench saves it", async () => {
    await follow("Edit");
    await label("If a plugin fails").selectOption("drop");
    await click("Save");
    await seePage(NAME);
    assert.deepEqual(await readSelection(), SELECTION);
    await follow("Open in the workbench");
    await label("Above").fill("30");
    await click("Deploy");
    await eventually("the filter is deployed", async () =>
      (await gateway.api("GET", SUBSCRIPTION)).tidegate.filters[0].settings.above === 30);
    assert.deepEqual(await readSelection(), SELECTION);
  });

  await t.test("skips only the message that the dialog has shown", async () => {
    const externalId = { type: "label", externalId: AWKWARD_TEXT };
    await gateway.api("POST", `/identity/globalIds/${device.id}/externalIds`, externalId);
    await (await connectWorker()).client.endAsync();
    for (const value of [5, 31, 32, 33, 34]) await measure(value);
    await eventually("the messages wait", async () => (await gateway.api("GET", TOPIC)).consumers[0].messages === 4);
    await visit(page, address);
    const countOf = (title) => row("threshold").locator(`[data-title=${title}]`).textContent();
    assert.deepEqual([await countOf("Passed"), await countOf("Dropped")], ["4", "1"]);

    await click("Skip oldest message of worker");
    await see('"value": 31', dialog);
    await gateway.api("POST", `${TOPIC}/consumers/worker/skip`);
    await confirm("Skip");
    await seeToast("only that one can be skipped");
    await click("Skip oldest message of worker");
    await see('"value": 32', dialog);
    await checkPage(page, "consumer-skip");
    await confirm("Skip");
    await see('"value":32', deadLetters);
    await see("2 dead letters", row("worker"));
    await checkPage(page, "consumer-dead-letters");
  });

  await t.test("retries a dead letter once a client is connected, and discards another", async () => {
    await click("Retry all");
    await seeToast("0 messages went through; 2 left. Stopped: ");
    worker = await connectWorker();
    const { values } = worker;
    await eventually("the backlog arrives", () => values.length === 2);
    await deadLetters.getByRole("button", { name: /^Retry the message/ }).first().click();
    await seeToast("Delivered the message.");
    assert.deepEqual(values, [33, 34, 31]);
    await deadLetters.getByText('"value":31').waitFor({ state: "detached" });
    await deadLetters.getByRole("button", { name: /^Discard the message/ }).click();
    await confirm("Discard");
    await deadLetters.waitFor({ state: "detached" });
  });

  await t.test("replays history to a consumer, and cancels a replay that waits", async () => {
    const replay = async () => {
      await label("From").fill("1h");
      await click("Replay");
      await see(/History has 5 records/);
      await confirm("Start");
    };
    await click("Replay history to worker");
    await label("From").fill("soon");
    await click("Replay");
    await dialog.getByRole("alert").waitFor();
    await replay();
    await see("The replay has finished.", dialog);
    assert.deepEqual(worker.values.slice(3), [31, 32, 33, 34]);
    await checkPage(page, "replay-finished");

    await worker.client.endAsync();
    await replay();
    await see(/the consumer is not connected/, dialog);
    await checkPage(page, "replay-running");
    await click("Cancel the replay");
    await see(/to this receiver alone/, dialog);
    await click("Cancel");
  });

  await t.test("explains why a phone alert takes no replay", async () => {
    const push = { uri: "https://push.example/alerts", format: "template", body: "{text}" };
    const output = await gateway.api("POST", "/tidegate/v1/consumers",
      { subscriber: "phone", apis: ["events"], paused: true, push });
    await visit(page, `#/outputs/${output.id}`);
    await click("Replay history");
    await see(/old data would look new/, dialog);
    await checkPage(page, "replay-refused");
    await click("Close");
    await visit(page, address);
  });

  await t.test("selects all devices after an edit that asks for it", async () => {
    await follow("Edit");
    await label("Devices").selectOption("All devices");
    await click("Save");
    await seePage(NAME);
    const expected = { includeStates: true, onlyDevice: undefined, onlyDeviceIdType: undefined };
    assert.deepEqual(await readSelection(), expected);
  });
});
