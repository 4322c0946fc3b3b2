// What is lost, held or catching up on the pages of subscriptions and outputs, and the questions that prevent mistakes.

import assert from "node:assert/strict";
import { test } from "node:test";

import {
  ALLOW_LOOPBACK, actionsOn, checkPage, eventually, openConsole, startEndpoint, startGateway, visit,
} from "./harness.js";

const OUTPUTS = "/tidegate/v1/consumers";
const QUEUE = "/tidegate/v1/topics/persistent/hot";
const SCRIPT = { "Content-Type": "text/javascript" };

test("subscriptions and outputs that miss messages", async (t) => {
  const gateway = await startGateway(t, ALLOW_LOOPBACK);
  const endpoint = await startEndpoint(t);
  const device = await gateway.api("POST", "/inventory/managedObjects", { name: "Freezer", c8y_IsDevice: {} });
  const measure = (value) => gateway.api("POST", "/measurement/measurements",
    { source: { id: device.id }, type: "t", time: new Date().toISOString(), T: { T: { value } } });
  const { id } = await gateway.api("POST", "/tidegate/v1/subscriptions",
    { subscription: "hot", context: "tenant", subscriptionFilter: { apis: ["measurements"] } });
  const address = `#/subscriptions/${id}`;
  const worker = await gateway.mqtt({ clientId: "worker" });
  await worker.subscribeAsync("notification2/hot/message", { qos: 1 });
  await worker.endAsync();
  const page = await openConsole(t, gateway, { timeZone: "America/New_York" });
  const { click, confirm, label, row, see, seePage, seeToast } = actionsOn(page);
  const dialog = page.getByRole("dialog");
  const lostCounts = async () => (await gateway.api("GET", "/tidegate/v1/losses")).losses.map((loss) => loss.messages.count);

  async function expire(messages, total) {
    for (let value = 0; value < messages; value++) await measure(value);
    await eventually("the messages have expired", async () => (await lostCounts())[0] === total);
  }

  await t.test("a consumer's loss is shown until it is acknowledged", async () => {
    await gateway.api("PUT", QUEUE, { ttlSeconds: 1 });
    await expire(3, 3);
    await visit(page, "#/subscriptions");
    await see("3 lost", row("hot"));
    await visit(page, address);
    await see("3 lost", row("worker"));
    await see(/The consumer worker of hot lost 3 messages .* because the time to live ended/);
    await checkPage(page, "subscription-lost");

    await visit(page, "#/");
    await page.getByText("The consumer worker of hot has lost messages.").click();
    await checkPage(page, "home-lost");
    await click("Review and acknowledge");
    await see("lost 3 messages", dialog);
    await checkPage(page, "losses-dialog");
    // The dialog has not shown this one.
    await expire(1, 4);
    await confirm("Acknowledge");
    await see("lost 1 message", dialog);
    await confirm("Close");
    await visit(page, address);
    await click("Acknowledge");
    await row("worker").getByText("lost").waitFor({ state: "detached" });
    assert.deepEqual(await lostCounts(), []);
    await gateway.api("PUT", QUEUE, { ttlSeconds: 3600 });
  });

  await t.test("waiting messages name their device, and a replay its time zone", async () => {
    await measure(20);
    await click("Show messages for worker");
    await see("Freezer", dialog);
    await checkPage(page, "waiting-messages-named");
    await confirm("Close");
    await click("Replay history to worker");
    await label("From").fill("2026-01-02 08:00");
    await click("Replay");
    await see(/from 2 Jan 2026, 08:00:00 to .* \(UTC\)/);
    await visit(page, "#/");
  });

  await t.test("an output takes over a consumer only if the user agrees", async () => {
    await visit(page, "#/outputs/new?subscription=hot&kind=http");
    await label("Name").fill("worker");
    await label("Address").fill(endpoint.url);
    await click("Create output");
    await see("already has a consumer worker", dialog);
    await confirm("Cancel");
    assert.deepEqual((await gateway.api("GET", OUTPUTS)).consumers, []);
    await dialog.waitFor({ state: "detached" });
    await click("Create output");
    await confirm("Take over");
    await seeToast("that were waiting");
    await eventually("the waiting message arrives", () => endpoint.bodies.some((body) => /"(value|T)":20\b/.test(body)));
  });

  await t.test("the form questions a reused name and a device's number, and does not hold in memory", async () => {
    await visit(page, "#/subscriptions/new");
    await label("Name").fill("hot");
    await click("Create subscription");
    await see("There is already a subscription hot", dialog);
    await confirm("Cancel");
    await label("Devices").selectOption("One device, by external ID");
    await label("External ID").fill(device.id);
    await click("Create subscription");
    await see(`write id:${device.id}`);

    await label("External ID").fill(`id:${device.id}`);
    await label("Keep messages only in memory (non-persistent)").check();
    const choices = await page.locator("select[name^=onFault]:visible option").allTextContents();
    assert.deepEqual(choices, ["Drop the message", "Skip the plugin"]);
    await checkPage(page, "subscription-form-in-memory");
    await click("Create subscription");
    await seePage("hot");
    await see("In memory");
    await see("Drop the message");
    const { subscriptions } = await gateway.api("GET", "/notification2/subscriptions");
    assert.equal(subscriptions.length, 2);
  });

  await t.test("an output shows held messages, a failed replay and a refill", async () => {
    const script = "export default function filter(message) { if (message.values.T > 50) throw new Error('hot'); return true; }";
    await gateway.api("POST", "/tidegate/v1/plugins?name=picky&world=filter", script, SCRIPT);
    const filters = [{ plugin: "picky", version: 1 }];
    const output = await gateway.api("POST", OUTPUTS,
      { subscriber: "cloud", apis: ["measurements"], filters, onFault: "hold", push: { uri: endpoint.url } });
    const target = `${OUTPUTS}/${output.id}`;
    for (const value of [1, 99]) await measure(value);
    await eventually("the message is held", async () => (await gateway.api("GET", target)).heldMessages === 1);
    await gateway.api("POST", `/tidegate/v1/subscriptions/${output.id}/release`);
    await visit(page, `#/outputs/${output.id}`);
    await see("Messages held", page.locator(".page-header"));
    await see("Freezer", page.locator(".held-messages"));
    await see(/Counted since the gateway started on \d/);
    assert.equal(await row("picky").locator("[data-title=Processed]").textContent(), "1", "a retry is no message");

    await gateway.api("POST", `${target}/replay`, { from: "1h" });
    await see("Replay failed", page.locator(".page-header"));
    await checkPage(page, "output-stuck");
    await gateway.api("DELETE", `${target}/replay`);
    await gateway.api("DELETE", `/tidegate/v1/subscriptions/${output.id}/held?all=true`);

    // A real refill ends too soon to look at.
    const catchingUp = { messages: 1200, from: "2026-01-02T13:00:00.000Z", to: "2026-01-02T14:00:00.000Z" };
    const json = { ...await gateway.api("GET", target), catchingUp };
    await page.route(gateway.url + target, (route) => route.fulfill({ json }));
    await see("Catching up", page.locator(".page-header"));
    await see("1,200 messages from 2 Jan 2026, 08:00:00 to 2 Jan 2026, 09:00:00");
    await checkPage(page, "output-catching-up");
  });

  await t.test("a new script does not become a version of a plugin that has taken its name", async () => {
    await visit(page, address);
    await page.getByRole("link", { name: "Open in the workbench" }).click();
    await label("Plugin").selectOption("Write a JavaScript filter");
    await label("Name of the script").fill("taken");
    await gateway.api("POST", "/tidegate/v1/plugins?name=taken&world=filter", "export default () => true;", SCRIPT);
    await click("Deploy");
    await see("There is already a plugin named taken");
  });
});
