// From a Tasmota plug to an HTTP endpoint, by following the console's own links.

import assert from "node:assert/strict";
import { test } from "node:test";

import {
  ALLOW_LOOPBACK, actionsOn, checkPage, eventually, openConsole, startEndpoint, startGateway,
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

  await open("Topics");
  await follow("boiling");
  await click("Watch");
  await see("Shows the newest");
  await report(7);
  await report(2100);
  await main.locator(".topics-messages").getByText("2100").first().waitFor();
  await eventually("the endpoint has a message", () => endpoint.bodies.length > 0);
  assert.deepEqual(endpoint.bodies.map((body) => /"Power":\{"value":(\d+)/.exec(body)?.[1]), ["2100"]);

  await open("Overview");
  await main.getByRole("link", { name: /cloud/ }).waitFor();
  await checkPage(page, "main-path");
});
