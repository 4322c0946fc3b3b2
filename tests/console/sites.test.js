// The sites of a central gateway.

import assert from "node:assert/strict";
import { test } from "node:test";

import { AWKWARD_TEXT, actionsOn, checkPage, openConsole, startGateway } from "./harness.js";

const SITES = "/tidegate/v1/sites";

/** Enrols a site with one device, and sends its report. */
async function connect(gateway, name, fields, heartbeatSeconds = 300) {
  const { key } = await gateway.api("POST", SITES, { name });
  const headers = { authorization: `Basic ${btoa(`${name}:${key}`)}` };
  const send = (body) =>
    fetch(`${gateway.url}/tidegate/v1/link`, { method: "POST", headers, body: JSON.stringify(body) });
  headers["tidegate-link"] = (await send({ results: [] })).headers.get("tidegate-link");
  const body = { type: "t", flow: { flow: { value: 1 } } };
  await send({ data: { output: 1, items: [{ id: 1, device: "pump", api: "measurements", waitedSeconds: 0, body }] } });
  const report = { version: "0.3.0", diskPercent: 4, ...fields };
  assert.equal((await send({ report: { heartbeatSeconds, report } })).status, 204);
}

test("the sites that need attention come first, and link to their devices", async (t) => {
  const gateway = await startGateway(t);
  await connect(gateway, "quarry", { setupHash: "7d1c09be44a2" }, 1);
  await connect(gateway, "harbour", { setupHash: "e03f5a7c91d8", diskPercent: 11, backlogMessages: 1840 });
  const problems = ["The input meter is failing"];
  await connect(gateway, "north", { setupHash: "52b8c6f01e37", problemCount: 1, problems });
  await gateway.api("POST", SITES, { name: "south" });
  const page = await openConsole(t, gateway, { address: "#/sites" });
  const { see, seePage, seeRows } = actionsOn(page);
  await see("Silent");
  const names = await page.locator("td[data-title=Site]").allTextContents();
  assert.deepEqual(names, ["quarry", "north", "harbour", "south"]);
  await checkPage(page, "sites");

  await connect(gateway, "west", { version: AWKWARD_TEXT, problemCount: 3, problems: [AWKWARD_TEXT] });
  await see("and 2 more");
  await checkPage(page, "sites-awkward");
  await page.getByRole("link", { name: "north" }).click();
  await seePage("Devices");
  await see("north: pump");
  await seeRows(1);
});
