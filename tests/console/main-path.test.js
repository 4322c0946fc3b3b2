// From a device to a destination, by following the console's own links.

import assert from "node:assert/strict";
import { test } from "node:test";

import {
  ALLOW_LOOPBACK, PASSWORD, actionsOn, checkPage, eventually, openConsole, openLoginPage, startEndpoint, startGateway,
} from "./harness.js";

test("a plug's readings are decoded, charted, filtered and delivered", async (t) => {
  const gateway = await startGateway(t, ALLOW_LOOPBACK);
  const endpoint = await startEndpoint(t);
  const plug = await gateway.mqtt({ clientId: "DVES_4A21C0" });
  const report = (Power) =>
    plug.publishAsync("tele/kettle/SENSOR", JSON.stringify({ ENERGY: { Power, Voltage: 231 } }), { qos: 1 });
  await report(3);

  const page = await openConsole(t, gateway);
  const { click, follow, label, see } = actionsOn(page);
  const main = page.getByRole("main");
  const open = (name) => page.getByRole("navigation", { name: "Pages" }).getByRole("link", { name }).click();

  await open("MQTT explorer");
  await page.getByLabel("Search topics").fill("kettle");
  await main.getByText("tele/kettle/SENSOR").click();
  await follow("Create an input");
  await see("3 W");
  await click("Deploy");
  await see("Waiting for the first message");
  await report(1800);
  await follow("Chart of kettle");
  await main.getByRole("img", { name: /^Chart of/ }).first().waitFor();
  await main.locator(".chart-legend").getByText("1,800").waitFor();
  await report(5);
  await eventually("both readings are stored", async () =>
    (await gateway.api("GET", "/measurement/measurements")).measurements.length === 2);

  await open("Subscriptions");
  await follow("New subscription");
  await label("Name").fill("boiling");
  await click("Create subscription");
  await main.getByRole("heading", { name: "boiling" }).waitFor();
  await follow(/workbench/i);
  await main.getByRole("textbox", { name: "Script", exact: true }).fill("(m) => m.body.ENERGY.Power.value > 1000");
  await see("Passed: 1");
  await see("Dropped: 1");
  await click("Deploy");
  await see("Deployed boiling-filter v1.");

  await open("Subscriptions");
  await follow("boiling");
  await follow("Add an output");
  await follow("HTTP endpoint");
  await label("Name").fill("cloud");
  await label("Address").fill(endpoint.url);
  await click("Create output");
  await main.getByRole("heading", { name: "cloud" }).waitFor();

  await open("Subscriptions");
  await follow("boiling");
  await click("Watch");
  await see("Shows the newest");
  await report(7);
  await report(2100);
  await main.locator(".queue-messages").getByText("2100").first().waitFor();
  await eventually("the endpoint has a message", () => endpoint.bodies.length > 0);
  assert.deepEqual(endpoint.bodies.map((body) => /"Power":\{"value":(\d+)/.exec(body)?.[1]), ["2100"]);

  await open("System");
  await main.getByRole("heading", { level: 1, name: "System" }).waitFor();
  await main.getByRole("link", { name: /cloud/ }).waitFor();
  await checkPage(page, "main-path");
});

/** Runs in the page. Records each line of visible text, tooltip and placeholder, however briefly it is shown. */
function recordVisibleText() {
  window.visibleText = new Set();
  new MutationObserver(() => {
    const elements = [...document.querySelectorAll("[title], input, textarea")].filter((one) => one.checkVisibility());
    const others = elements.flatMap(({ title, placeholder = "", value = "" }) => [title, placeholder, value]);
    for (const line of [...document.body.innerText.split("\n"), ...others]) window.visibleText.add(line);
  }).observe(document, { childList: true, subtree: true, characterData: true, attributes: true });
}

test("a Zigbee2MQTT temperature is shown and sent to InfluxDB, without the terms of the three APIs", async (t) => {
  const [gateway, influx] = await Promise.all([startGateway(t, ALLOW_LOOPBACK), startEndpoint(t)]);
  const page = await openLoginPage(t, gateway);
  const { click, follow, label, row, see, seePage } = actionsOn(page);
  const main = page.getByRole("main");
  const open = (name) => page.getByRole("navigation", { name: "Pages" }).getByRole("link", { name }).click();
  await page.evaluate(recordVisibleText);
  await label("User").fill("admin");
  await label("Password").fill(PASSWORD);
  await click("Log in");
  await see("Send a message");

  const bridge = await gateway.mqtt({ clientId: "zigbee2mqtt" });
  const report = (temperature) => bridge.publishAsync("zigbee2mqtt/inside",
    JSON.stringify({ battery: 97, humidity: 61, linkquality: 120, temperature, voltage: 3000 }), { qos: 1 });
  await report(21.4);
  await follow("Open the explorer");
  await label("Search topics").fill("inside");
  await main.getByText("zigbee2mqtt/inside").click();
  await follow("Create an input");
  await see("21.4 °C");
  await click("Deploy");
  await see("Waiting for the first message");
  await report(21.5);
  await follow("Chart of inside");
  await see("21.5 °C", main.locator(".stat").first());
  await see("temperature", main.locator(".chart").first());
  await follow("Details");
  await see("External IDs");
  await open("Devices");
  await see("temperature 21.5 °C", row("inside"));

  await open("Home");
  await follow("Add an output");
  await follow("InfluxDB");
  await label("Name").fill("influx");
  await label("Server URL").fill(influx.url);
  await label("Bucket or database").fill("greenhouse");
  await click("Create output");
  await seePage("influx");
  await report(22.5);
  const line = await eventually("InfluxDB has the temperature", () =>
    influx.bodies.join("\n").split("\n").find((line) => line.includes("=22.5")));
  assert.match(line, /=inside\b.*temperature=22\.5\b.* \d{13}$/);
  await open("Outputs");
  await see("Active", row("influx"));

  await open("Home");
  await see(/Temperature\s*22.5 °C/);
  await open("System");
  await seePage("System");
  assert.equal(await main.locator(".overview-node", { hasText: "influx" }).count(), 1);
  await main.getByText("Checks that pass").click();
  const seen = await page.evaluate(() => [...window.visibleText]);
  assert.ok(seen.includes("Bucket or database"), "the text of earlier pages was recorded");
  const terms = /subscription|fragment|managed ?object|c8y_|temperature\.temperature/i;
  // The navigation has a link to the subscriptions, but this path does not need it.
  assert.deepEqual(seen.filter((text) => terms.test(text)), ["Subscriptions"]);
  await checkPage(page, "first-use");
});
