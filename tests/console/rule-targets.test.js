// The console asks before it takes a target away from a rule.

import assert from "node:assert/strict";
import { test } from "node:test";

import { actionsOn, openConsole, startGateway } from "./harness.js";

test("deleting a device that a rule sets names the rule first, and asks again if it does not answer", async (t) => {
  const gateway = await startGateway(t);
  const publish = (topic, values) =>
    gateway.api("POST", "/tidegate/v1/mqtt/messages", { topic, payload: JSON.stringify(values), qos: 1 });
  const commands = { POWER: { topic: "down/{device}", on: "ON", off: "OFF" } };
  const decoder = { plugin: "json", settings: { device: "{1}", commands } };
  await gateway.api("PUT", "/tidegate/v1/inputs/plugs", { topic: "up/+", decoder });
  const set = (to) => [{ set: "heater/POWER", to }];
  const rule = { values: { t: "heater/t" }, when: "t < 19", then: set(true), else: set(false) };
  await gateway.api("PUT", "/tidegate/v1/rules/thermostat", rule);
  await publish("up/heater", { POWER: true, t: 17 });
  const { objectId } = await gateway.api("GET", "/tidegate/v1/devices/heater");
  const page = await openConsole(t, gateway, { address: `#/devices/${objectId}` });
  const { click, confirm, see, seePage } = actionsOn(page);
  const dialog = page.getByRole("dialog");
  const ask = async () => {
    await click("Delete");
    await dialog.getByRole("button", { name: "Delete", exact: true }).click();
    await see(/could no longer set their values: thermostat/, dialog);
  };

  await ask();
  await confirm("Cancel");
  await ask();
  await confirm("Switch off and continue");
  await see(/may still be on/, dialog);
  assert.equal((await gateway.api("GET", "/tidegate/v1/devices/heater")).id, "heater");
  await confirm("Continue anyway");
  await seePage("Devices");
});
