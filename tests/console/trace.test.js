// The page that traces a message.

import assert from "node:assert/strict";
import { test } from "node:test";

import {
  ALLOW_LOOPBACK, AWKWARD_TEXT, actionsOn, checkPage, eventually, openConsole, startEndpoint, startGateway, visit,
} from "./harness.js";

const MQTT_TOPIC = `tele/${AWKWARD_TEXT}/SENSOR`;

test("a trace shows where a message stops", async (t) => {
  const gateway = await startGateway(t, ALLOW_LOOPBACK);
  const [endpoint, client] = await Promise.all([startEndpoint(t), gateway.mqtt()]);
  const page = await openConsole(t, gateway, { address: "#/trace" });
  const { click, label } = actionsOn(page);
  const result = page.getByRole("region", { name: "Path of the message" });
  const stops = async () => {
    await result.locator(".trace-verdict").waitFor({ state: "attached" });
    return result.locator(".trace-stop > div > strong").allTextContents();
  };
  const trace = async (payload) => {
    if (payload !== undefined) await label("Payload").fill(payload);
    await click("Trace");
    return stops();
  };
  const actionOf = (name) => result.getByRole("link", { name }).getAttribute("href");
  const subscribe = (subscription, apis, tidegate) => gateway.api("POST", "/notification2/subscriptions",
    { context: "tenant", subscription, subscriptionFilter: { apis }, tidegate });
  let output, subscription;

  await t.test("at a missing input", async () => {
    await checkPage(page, "trace-empty");
    await client.publishAsync(MQTT_TOPIC, '{"ENERGY":{"Power":40}}', { qos: 1, retain: true });
    await click("Refresh");
    await page.getByRole("button", { name: /^tele/ }).click();
    assert.deepEqual(await stops(), ["No input matches the topic"]);
    assert.equal(await actionOf("Create an input"), `#/workbench?topic=${encodeURIComponent(MQTT_TOPIC)}`);
  });

  await t.test("at the decoder, a missing subscription, a filter and a missing consumer", async () => {
    const decoder = { plugin: "json", settings: { device: "{1}" } };
    await gateway.api("PUT", "/tidegate/v1/inputs/plugs", { topic: "tele/+/SENSOR", decoder });
    await gateway.api("PUT", "/tidegate/v1/inputs/other", { topic: "tele/+", decoder });
    assert.deepEqual(await trace("{broken"), ["The decoder “json” fails"]);
    assert.deepEqual(await trace('{"mode":"eco"}'), ["It has only on/off or text values"]);
    await subscribe("alarms", ["alarms"]);
    assert.deepEqual(await trace('{"ENERGY":{"Power":40}}'), ["No output selects it"]);
    subscription = await subscribe("cloud", ["measurements"], {
      filters: [{ plugin: "threshold", settings: { value: "/ENERGY/Power/value", above: 100 } }],
      transforms: [{ plugin: "unit-conversion", settings: { series: "/ENERGY/Power", factor: 0.001, unit: "kW" } }],
    });
    assert.deepEqual(await trace(), ["The filter “threshold” drops it"]);
    assert.deepEqual(await trace('{"ENERGY":{"Power":1500}}'), ["The queue “cloud” has no consumer"]);
    assert.equal(await actionOf("Add an output"), "#/outputs/new?subscription=cloud");
    await result.getByText("Show the result").last().click();
    await result.getByText('"value": 1.5,').waitFor();
    await checkPage(page, "trace");
  });

  await t.test("at a paused output, and nowhere once it runs", async () => {
    const spec = { subscription: "cloud", subscriber: "hook", paused: true, push: { uri: endpoint.url } };
    output = `/tidegate/v1/consumers/${(await gateway.api("POST", "/tidegate/v1/consumers", spec)).id}`;
    assert.deepEqual(await trace(), ["The output “hook” is paused"]);
    await gateway.api("PUT", output, { paused: false });
    assert.deepEqual(await trace(), []);
    await result.getByText("The message arrives.").waitFor();
    assert.deepEqual(endpoint.bodies, []);
  });

  await t.test("for an input's newest sample, and for a stored measurement at a full topic", async () => {
    await gateway.api("PUT", output, { paused: true });
    for (const power of [200, 300, 400, 500, 600, 7]) {
      await client.publishAsync(MQTT_TOPIC, `{"ENERGY":{"Power":${power}}}`, { qos: 1 });
    }
    await eventually("all are decoded", async () =>
      (await gateway.api("GET", "/tidegate/v1/inputs/plugs")).status.decoded === 6);
    await gateway.api("PUT", "/tidegate/v1/topics/persistent/cloud", { quotaBytes: 1024 });
    await visit(page, "#/trace?input=plugs");
    assert.deepEqual(await stops(), ["The filter “threshold” drops it"]);
    await visit(page, `#/trace?subscription=${subscription.id}`);
    await page.getByRole("button", { name: '"value":600' }).click();
    assert.deepEqual(await stops(), ["The queue “cloud” is full and refuses it"]);
  });

  await t.test("for pasted messages that are invalid or reserved", async () => {
    assert.deepEqual(await trace('{"type": "t"}'), ["The API refuses it with status 422"]);
    await label("Payload").fill("{");
    await click("Trace");
    await page.getByRole("alert").getByText("The payload is not valid JSON").waitFor();
    await label("Format").selectOption("raw");
    await label("Topic").fill("s/us");
    assert.deepEqual(await trace("211,20"), ["The topic is reserved"]);
  });

  await t.test("behind a processor that emits nothing now", async () => {
    const { id } = await subscribe("means", ["measurements"],
      { transforms: [{ plugin: "window", settings: { seconds: 86400 } }] });
    await visit(page, `#/trace?subscription=${id}`);
    await page.getByRole("button", { name: '"value":600' }).click();
    assert.deepEqual(await stops(), ["The queue “means” has no consumer"]);
    const spec = { subscription: "means", subscriber: "uplink", push: { uri: endpoint.url } };
    const uplink = await gateway.api("POST", "/tidegate/v1/consumers", spec);
    assert.deepEqual(await trace(), []);
    await result.getByText("Its results can arrive later.").waitFor();

    // An event makes the output fail without waiting for the end of the window.
    endpoint.status = 401;
    const source = { id: JSON.parse(await label("Payload").inputValue()).source.id };
    await gateway.api("POST", "/notification2/subscriptions",
      { context: "mo", source, subscription: "means", subscriptionFilter: { apis: ["events"] } });
    await gateway.api("POST", "/event/events", { source, type: "t", text: "t", time: new Date() });
    await eventually("the output fails", async () =>
      (await gateway.api("GET", `/tidegate/v1/consumers/${uplink.id}`)).lastError);
    assert.deepEqual(await trace(), ["The output “uplink” is failing"]);
    await result.getByText("The processor “window” emits nothing now").waitFor();
    await result.getByText(/delivery fails: .*401/).waitFor();
  });

  await t.test("and says so if there are too many subscriptions", async () => {
    await Promise.all(Array.from({ length: 30 }, (_, index) => subscribe(`more${index}`, ["events"])));
    await visit(page, `#/trace?topic=${encodeURIComponent(MQTT_TOPIC)}`);
    await result.getByText("This trace is incomplete: 5 more checks did not run.").waitFor();
  });

  await t.test("and gives a decoder a copy of its state", async () => {
    const script = `export function onMessage(msg, context) {
      context.state.count = (context.state.count ?? 0) + 1;
      if (context.state.count > 1) throw new Error("message number " + context.state.count);
    }`;
    await gateway.api("POST", "/tidegate/v1/plugins?name=counter&world=decoder", script,
      { "Content-Type": "text/javascript" });
    const input = "/tidegate/v1/inputs/counter";
    await gateway.api("PUT", input, { topic: "counter", decoder: { plugin: "counter" } });
    await client.publishAsync("counter", "1", { qos: 1, retain: true });
    await eventually("it is decoded", async () => (await gateway.api("GET", input)).status.decoded === 1);
    await visit(page, "#/trace?topic=counter");
    await result.getByText("message number 2").first().waitFor();
    assert.match((await gateway.api("POST", `${input}/explain?withState=true`, {})).reason, /number 2/);
    assert.equal((await gateway.api("POST", `${input}/explain`, {})).outcome, "decoded");
  });
});
