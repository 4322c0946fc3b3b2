// The notices of an input.

import { test } from "node:test";

import { AWKWARD_TEXT, actionsOn, checkPage, openConsole, startGateway, visit } from "./harness.js";

test("an input's page and its trace show notices", async (t) => {
  const gateway = await startGateway(t);
  const decoder = { plugin: "json", settings: { device: "{1}", time: "/timestamp" } };
  await gateway.api("PUT", "/tidegate/v1/inputs/rooms", { topic: "house/+/+", decoder });
  const client = await gateway.mqtt();
  for (const sensor of ["fridge", AWKWARD_TEXT]) {
    await client.publishAsync(`house/kitchen/${sensor}`, '{"temperature":4}', { qos: 1 });
  }
  const page = await openConsole(t, gateway, { address: "#/inputs/rooms" });
  const { click, label, see } = actionsOn(page);
  await see("both feed the value temperature of");
  await page.locator(".notice", { hasText: "/timestamp" }).waitFor();
  await checkPage(page, "input-notices");

  await visit(page, "#/trace?input=rooms");
  await label("Topic").fill("house/kitchen/fridge");
  await label("Payload").fill('{"temperature":4}');
  await click("Trace");
  await page.getByRole("region", { name: "Path of the message" }).getByText("/timestamp").first().waitFor();
});
