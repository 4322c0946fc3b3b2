// The pages for NGSI-LD entities and subscriptions.

import assert from "node:assert/strict";
import { test } from "node:test";

import {
  ALLOW_LOOPBACK, AWKWARD_TEXT, actionsOn, checkPage, eventually, openConsole, startEndpoint, startGateway, visit,
} from "./harness.js";

const NGSI = "/ngsi-ld/v1";
const SUBSCRIPTION = "urn:ngsi-ld:Subscription:rooms";
const HOUSE = "https://example.org/houses/9?wing=a#top";
const property = (value, rest) => ({ type: "Property", value, ...rest });

test("NGSI-LD", async (t) => {
  const gateway = await startGateway(t, ALLOW_LOOPBACK);
  const endpoint = await startEndpoint(t);
  const page = await openConsole(t, gateway, { address: "#/entities" });
  const { click, confirm, row, see, seeRows } = actionsOn(page);
  const subscription = () => gateway.api("GET", `${NGSI}/subscriptions/${SUBSCRIPTION}`);

  await see("No entities yet");
  await checkPage(page, "entities-empty");
  await visit(page, "#/entities/subscriptions");
  await see("No NGSI-LD subscriptions");
  await checkPage(page, "ngsi-subscriptions-empty");

  endpoint.status = 503;
  await gateway.api("POST", `${NGSI}/subscriptions`, {
    id: SUBSCRIPTION,
    type: "Subscription",
    subscriptionName: AWKWARD_TEXT,
    entities: [{ type: "Room" }],
    q: "temperature>20",
    tidegate: { filters: [{ plugin: "threshold", settings: { value: "/temperature/value", above: 20 } }] },
    notification: { endpoint: { uri: `${endpoint.url}/rooms?key=secret` } },
  });
  await gateway.api("POST", `${NGSI}/entityOperations/create`, [
    {
      id: "urn:ngsi-ld:Room:1",
      type: "Room",
      temperature: property(21.5, { unitCode: "CEL", accuracy: property(0.5) }),
      note: [property(AWKWARD_TEXT), property({ nested: [1] }, { datasetId: "urn:dataset:2" })],
      isIn: { type: "Relationship", object: HOUSE },
      location: { type: "GeoProperty", value: { type: "Point", coordinates: [8.68, 50.11] } },
    },
    { id: HOUSE, type: "https://example.org/model/House", "https://example.org/model/floors": property(3) },
    ...Array.from({ length: 30 }, (_, index) =>
      ({ id: `urn:ngsi-ld:Meter:${index}`, type: "Meter", power: property(index * 7, { unitCode: "WTT" }) })),
  ]);

  await t.test("entities have pages, and are selected by type and id", async () => {
    await visit(page, "#/entities");
    assert.match(await row("Meter:3").innerText(), /power 21 W/);
    await checkPage(page, "entities-busy");
    await click("Next");
    await seeRows(7);
    await page.getByRole("searchbox").fill("9?wing");
    await seeRows(1);
    await page.getByLabel("Type").selectOption("Meter");
    await see("No entity matches");
    await page.getByLabel("Type").selectOption("https://example.org/model/House");
    await row("floors 3").waitFor();
  });

  await t.test("an entity shows its attributes, and links to related entities", async () => {
    await visit(page, "#/entities/urn:ngsi-ld:Room:1");
    assert.match(await row("temperature").innerText(), /21.5 °C\s+accuracy: 0.5/);
    await row("datasetId: urn:dataset:2").waitFor();
    await checkPage(page, "entity");
    await page.getByRole("link", { name: HOUSE }).click();
    await page.getByRole("heading", { name: HOUSE }).waitFor();
    await visit(page, "#/entities/urn:ngsi-ld:Room:2");
    await page.getByRole("heading", { name: "Not found" }).waitFor();
  });

  await t.test("a reader sees subscriptions, but no actions", async (t) => {
    await gateway.addUser("reader", ["INVENTORY_READ"]);
    const reader = await openConsole(t, gateway, { user: "reader", address: "#/entities/subscriptions" });
    await reader.getByRole("link", { name: AWKWARD_TEXT }).waitFor();
    assert.equal(await reader.locator("main button").count(), 0);
    await visit(reader, `#/entities/subscriptions/${SUBSCRIPTION}`);
    await reader.getByText("temperature>20", { exact: true }).waitFor();
    assert.equal(await reader.locator("main button").count(), 0);
  });

  await t.test("a failing subscription is paused, resumed and deleted", async () => {
    await eventually("a notification has failed", async () => (await subscription()).notification.timesFailed);
    await visit(page, "#/entities/subscriptions");
    assert.match(await row("Room").innerText(), /\/rooms\s+Failing\s+[1-9]\d*\s+[1-9]/);
    await checkPage(page, "ngsi-subscriptions");
    await click("Pause");
    await row("Room").getByText("Paused", { exact: true }).waitFor();
    assert.equal((await subscription()).status, "paused");
    await page.getByRole("link", { name: AWKWARD_TEXT }).click();
    await see("The last notification failed");
    await row("threshold").waitFor();
    await checkPage(page, "ngsi-subscription");
    await click("Resume");
    await page.getByRole("button", { name: "Pause" }).waitFor();
    assert.equal((await subscription()).status, "active");
    await click("Delete");
    await confirm("Delete");
    await see("No NGSI-LD subscriptions");
  });
});
