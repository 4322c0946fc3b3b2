// The console asks before it takes a target away from a rule.

import assert from "node:assert/strict";
import { test } from "node:test";

import { actionsOn, openConsole, startGateway } from "./harness.js";

test("deleting a device that a rule sets names the rule first", async (t) => {
  const gateway = await startGateway(t);
  const set = (to) => [{ set: "heater/POWER", to }];
  const rule = { values: { t: "room/t" }, when: "t < 19", then: set(true), else: set(false) };
  await gateway.api("PUT", "/tidegate/v1/rules/thermostat", rule);
  const device = { name: "heater", c8y_IsDevice: {}, externalIds: [{ type: "c8y_Serial", externalId: "heater" }] };
  const { id } = await gateway.api("POST", "/inventory/managedObjects", device);
  const page = await openConsole(t, gateway, { address: `#/devices/${id}` });
  const { click, confirm, see, seePage } = actionsOn(page);
  const answer = async (choice) => {
    await click("Delete");
    await page.getByRole("dialog").getByRole("button", { name: "Delete", exact: true }).click();
    await see(/could no longer set their values: thermostat/, page.getByRole("dialog"));
    await confirm(choice);
  };

  await answer("Cancel");
  assert.equal((await gateway.api("GET", "/tidegate/v1/devices/heater")).id, "heater");
  await answer("Switch off and continue");
  await seePage("Devices");
});
