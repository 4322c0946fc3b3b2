// The MQTT explorer.

import assert from "node:assert/strict";
import { once } from "node:events";
import { test } from "node:test";

import { AWKWARD_TEXT, actionsOn, checkPage, openConsole, startGateway, visit } from "./harness.js";

const SENSOR = "tele/kitchen/SENSOR";
const reading = (power) => `{"Time":"2026-03-01T12:00:00","ENERGY":{"Total":12.50,"Power":${power},"Voltage":231}}`;

test("MQTT explorer", async (t) => {
  const gateway = await startGateway(t);
  const page = await openConsole(t, gateway, { address: "#/explorer/clients" });
  const { click, confirm, see } = actionsOn(page);
  const row = (topic) => page.getByRole("treeitem").filter({ has: page.getByTitle(topic, { exact: true }) });
  const waitForText = (locator, hasText) => locator.filter({ hasText }).waitFor();
  const payload = page.locator(".explorer-details pre");
  const isFocused = (locator) => locator.evaluate((element) => element === document.activeElement);
  let device;
  const publish = (topic, message, options) => device.publishAsync(topic, message, { qos: 1, ...options });

  await t.test("an empty broker guides to the first message", async () => {
    await see("No client is connected");
    await checkPage(page, "explorer-clients-empty");
    await visit(page, "#/explorer");
    await see("Waiting for the first message");
    await checkPage(page, "explorer-empty");
    device = await gateway.mqtt({ clientId: AWKWARD_TEXT });
    await publish(SENSOR, reading(40));
    await row("tele").waitFor();
  });

  await t.test("the tree has earlier messages, and works by keyboard", async () => {
    await publish("tele/kitchen/LWT", "Online", { retain: true });
    await publish("tele/garage/LWT", "Offline", { retain: true });
    await publish("frame", Buffer.from([1, 65, 255]));
    await publish(AWKWARD_TEXT, JSON.stringify({ [AWKWARD_TEXT]: AWKWARD_TEXT }));
    await Promise.all(Array.from({ length: 60 }, (_, index) => publish(`meters/m${index + 100}`, `${index}`)));
    await gateway.api("PUT", "/tidegate/v1/inputs/plugs", {
      topic: "tele/+/SENSOR",
      decoder: { plugin: "json", settings: { device: "{1}" } },
    });
    await visit(page, "#/explorer");
    await page.getByLabel("Search topics").focus();
    for (const key of ["Tab", "Tab", "End", "ArrowRight"]) await page.keyboard.press(key);
    await row("tele/kitchen").waitFor();
    for (const key of ["End", "Enter"]) await page.keyboard.press(key);
    await waitForText(row("tele/kitchen/LWT"), "Online");
    for (const key of ["ArrowRight", "ArrowDown", "Enter"]) await page.keyboard.press(key);
    await waitForText(payload, '"Total": 12.50');
    assert.ok(await isFocused(row(SENSOR)));
    const address = (name) => page.getByRole("main").getByRole("link", { name }).getAttribute("href");
    assert.equal(await address("Create an input"), "#/workbench?topic=tele%2Fkitchen%2FSENSOR");
    assert.equal(await address("Trace"), "#/trace?topic=tele%2Fkitchen%2FSENSOR");
    assert.equal(await address("plugs"), "#/inputs/plugs");
  });

  await t.test("new messages update the tree and the history, and leave the focus", async () => {
    for (const power of [41, 42]) {
      await publish(SENSOR, reading(power));
      await waitForText(payload, `"Power": ${power}`);
    }
    await waitForText(row(SENSOR), '"Power":42');
    await publish("tele/kitchen/RESULT", '{"POWER":"ON"}');
    await row("tele/kitchen/RESULT").waitFor();
    assert.ok(await isFocused(row(SENSOR)));
    assert.match(await page.locator(".explorer-history button").first().textContent(), /… "Power": 42$/);
    await checkPage(page, "explorer-busy");
    await page.locator(".explorer-history button").last().click();
    await waitForText(payload, '"Power": 40');
    await click("Show latest");
    await waitForText(payload, '"Power": 42');
  });

  await t.test("a message that the sample skips still shows", async () => {
    const burst = Array.from({ length: 300 }, (_, index) => [`noise/${index}`, "x"]);
    await Promise.all([[SENSOR, reading(43)], ...burst].map(([topic, text]) => publish(topic, text, { qos: 0 })));
    await waitForText(payload, '"Power": 43');
    await waitForText(row(SENSOR), '"Power":43');
  });

  await t.test("a paused page catches up when it resumes", async () => {
    await page.getByRole("button", { name: "Pause" }).click();
    await waitForText(page.locator(".page-header .badge"), "Paused");
    await publish("tele/kitchen/LWT", "Offline", { retain: true });
    await click("Resume");
    await waitForText(row("tele/kitchen/LWT"), "Offline");
  });

  await t.test("long levels have pages, and the search covers all of them", async () => {
    await row("meters").click();
    await page.getByRole("treeitem", { name: "Next page" }).click();
    await row("meters/m159").waitFor();
    assert.equal(await row("meters/m149").count(), 0);
    await page.getByRole("treeitem", { name: "Previous page" }).click();
    await row("meters/m149").waitFor();
    await page.getByLabel("Search topics").fill("FRAME");
    await row("tele").waitFor({ state: "detached" });
    await row("frame").click();
    await waitForText(payload, "01 41 ff");
    await see("No input reads this topic");
    await visit(page, "#/explorer?topic=meters%2Fm159");
    assert.equal(await row("meters/m159").getAttribute("aria-selected"), "true");
  });

  await t.test("markup stays text", async () => {
    await visit(page, `#/explorer?topic=${encodeURIComponent(AWKWARD_TEXT)}`);
    assert.equal(await page.locator(".explorer-details h2").textContent(), AWKWARD_TEXT);
    assert.deepEqual(JSON.parse(await payload.textContent()), { [AWKWARD_TEXT]: AWKWARD_TEXT });
    await checkPage(page, "explorer-awkward");
  });

  await t.test("clients can be disconnected, and sessions deleted", async () => {
    const logger = await gateway.mqtt({ clientId: "hall/logger", clean: false });
    await logger.subscribeAsync("tele/#", { qos: 1 });
    await logger.endAsync();
    await publish(SENSOR, reading(44));
    await visit(page, "#/explorer/clients");
    await waitForText(page.getByRole("row").filter({ hasText: "tele/#" }), "Disconnected");
    await checkPage(page, "explorer-clients-busy");
    const closed = once(device, "close");
    for (const [action, subject] of [["Disconnect", `client ${AWKWARD_TEXT}`], ["Delete", "session hall/logger"]]) {
      await page.getByRole("button", { name: `${action} the ${subject}` }).click();
      await confirm(action);
    }
    await closed;
    await see("No persistent sessions");
    await see("No client is connected");
  });

  await t.test("a user who may not create inputs only sees the message", async (t) => {
    await gateway.addUser("viewer", ["TIDEGATE_MQTT_ADMIN"]);
    const viewer = await openConsole(t, gateway, { user: "viewer", address: `#/explorer?topic=${SENSOR}` });
    await waitForText(viewer.locator(".explorer-details pre"), '"Power": 44');
    assert.equal(await viewer.getByRole("link", { name: "Create an input" }).count(), 0);
  });
});
