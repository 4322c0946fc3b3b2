// The pages for streams.

import assert from "node:assert/strict";
import { test } from "node:test";

import { AWKWARD_TEXT, actionsOn, checkPage, openConsole, startGateway, visit } from "./harness.js";

const STREAMS = "/tidegate/v1/streams";

test("streams", async (t) => {
  const gateway = await startGateway(t);
  const page = await openConsole(t, gateway, { address: "#/streams" });
  const { click, confirm, follow, row, see, seeRows } = actionsOn(page);

  await see("No streams yet");
  await checkPage(page, "streams-empty");
  await gateway.api("PUT", `${STREAMS}/open`, { retention: { seconds: 90, bytes: 100_000 } });

  await t.test("a new stream has a tenant list, and does not replace another", async () => {
    await follow("New stream");
    await page.getByLabel("Name").fill("open");
    await click("Create stream");
    await see("open already exists");
    await page.getByLabel("Name").fill("weather");
    await page.getByLabel("Maximum age").fill("7");
    await page.getByLabel("Topic levels").fill("");
    await checkPage(page, "stream-new");
    await click("Create stream");
    await see("No latest values yet");
    const { tenants, retention, partitioner } = await gateway.api("GET", `${STREAMS}/weather`);
    assert.deepEqual([tenants, retention.seconds, partitioner.kind], [["edge"], 7 * 86_400, "kafkaDefault"]);
  });

  await t.test("latest values have pages and a filter, and show JSON, text and bytes", async () => {
    const records = [
      { key: "house/json", payload: '{"temperature":21.50}' },
      { key: `house/${AWKWARD_TEXT}`, payload: AWKWARD_TEXT },
      { key: "house/binary", payload: "AP8Q", encoding: "base64" },
      { key: "house/control", payload: "\u0001\u0002" },
      ...Array.from({ length: 30 }, (_, index) => ({ key: `park/${index}/wind`, payload: `${index}` })),
    ];
    await gateway.api("POST", `${STREAMS}/weather/records`, records.map((record) => ({ ...record, retained: true })));
    await visit(page, "#/streams/weather");
    assert.match(await row("house/binary").innerText(), /Binary 00 ff 10/);
    assert.match(await row("house/control").innerText(), /Binary 01 02/);
    await checkPage(page, "stream");
    await click("View", row("house/json"));
    assert.equal(await page.locator("dialog pre").innerText(), '{\n  "temperature": 21.50\n}');
    await click("Close");
    await click("Next");
    await seeRows(9);
    await page.getByRole("searchbox").fill("house");
    await seeRows(4);
    await page.getByRole("searchbox").fill("#/wind");
    await see("Cannot show the values");
    await page.getByRole("searchbox").fill("+/7/wind");
    await seeRows(1);
  });

  await t.test("editing an open stream restricts it, and keeps its retention", async () => {
    await visit(page, "#/streams");
    await row("open").getByText("All tenants").waitFor();
    await checkPage(page, "streams-busy");
    await visit(page, "#/streams/open/edit");
    await see("open to all tenants");
    await page.getByLabel("Tenants").fill("plant1, plant2");
    await click("Save");
    await see("Cannot show the values");
    const { tenants, retention } = await gateway.api("GET", `${STREAMS}/open`);
    assert.deepEqual([tenants, retention], [["plant1", "plant2"], { seconds: 90, bytes: 100_000 }]);
    await click("Delete");
    await confirm("Delete");
    await row("weather").waitFor();
    await seeRows(1);
  });

  await t.test("the state of Kafka is shown if the status has it", async () => {
    // The default build has no Kafka client.
    const json = { parts: [{ part: "kafka", state: "offline", about: "not connected; 3 records in the spool" }] };
    await page.route("**/tidegate/v1/status", (route) => route.fulfill({ json }));
    await visit(page, "#/streams");
    await page.locator(".notice.warning", { hasText: "Kafka: not connected" }).waitFor();
  });

  await t.test("a user with only the administrator's role is told what the values need", async (t) => {
    await gateway.addUser("keeper", ["TIDEGATE_STREAM_ADMIN"]);
    const keeper = await openConsole(t, gateway, { user: "keeper", address: "#/streams/weather" });
    await see("Reading the latest values needs", keeper);
  });

  await t.test("a user with only the data role opens a stream by name", async (t) => {
    await gateway.addUser("service", ["TIDEGATE_STREAM_DATA"]);
    const reader = await openConsole(t, gateway, { user: "service", address: "#/streams" });
    await reader.getByLabel("Stream name").fill("weather");
    await click("Open", reader);
    await reader.getByText("house/json").waitFor();
    assert.equal(await reader.locator(".page-header .button").count(), 0);
  });
});
