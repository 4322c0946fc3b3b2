// The pages for subscriptions, outputs and queues.

import assert from "node:assert/strict";
import { execFileSync } from "node:child_process";
import fs from "node:fs";
import { test } from "node:test";

import {
  ALLOW_LOOPBACK, AWKWARD_TEXT, PASSWORD, actionsOn, checkPage, eventually, openConsole, startEndpoint, startGateway,
  visit,
} from "./harness.js";

const TOPIC = "/tidegate/v1/topics/persistent/cloud";
/** More digits than a JavaScript number has. */
const LIMIT = "20.000000000000000001";

test("subscriptions, outputs and queues", async (t) => {
  const [gateway, endpoint] = await Promise.all([startGateway(t, ALLOW_LOOPBACK), startEndpoint(t)]);
  const device = await gateway.api("POST", "/inventory/managedObjects", { name: `Pump ${AWKWARD_TEXT}` });
  const page = await openConsole(t, gateway, { address: "#/subscriptions" });
  const { click, confirm, follow, label, row, see, seeCount, seePage, seeRows, seeToast } = actionsOn(page);
  const currentId = () => page.url().split("/").pop();
  const reading = (value) =>
    ({ source: { id: device.id }, type: AWKWARD_TEXT, time: new Date().toISOString(), T: { T: { value } } });
  const measure = (value) => gateway.api("POST", "/measurement/measurements", reading(value));
  let subscriptionId, outputId;

  await t.test("empty pages say what to do", async () => {
    for (const section of ["topics", "outputs", "subscriptions"]) {
      await visit(page, `#/${section}`);
      await see(section === "outputs" ? "No outputs yet" : "No subscriptions yet");
      await checkPage(page, `${section}-empty`);
    }
  });

  await t.test("a subscription is created from a draft, and its topic drops the oldest messages", async () => {
    await follow("New subscription");
    assert.match(await label("Name").getAttribute("title"), /^Letters, digits, - and _/);
    await label("Name").fill("cloud");
    await label("Devices").selectOption("One device, from the device list");
    await label("Find a device by name or ID").fill("\\");
    await see("No device matches.");
    await label("Find a device by name or ID").fill(`ump <img src=x onerror=alert(1)> "a" 'b'`);
    await page.getByRole("button", { name: "Choose Pump" }).click();
    await click("Add a filter");
    await label("Settings of filter 1").fill('{"value": "/T/T/value"}');
    await click("Add a filter");
    await label("Filter 2").selectOption("sampling");
    await label("Settings of filter 2").fill('{"every": 1}');
    await click("Move filter 2 up");
    await page.reload();
    await click("Create subscription");
    await page.getByRole("alert").getByText(/^Filter 2: /).waitFor();
    await checkPage(page, "subscription-form");
    await label("Settings of filter 2").fill(`{"value": "/T/T/value", "above": ${LIMIT}}`);
    await click("Create subscription");
    await seePage("cloud");
    subscriptionId = currentId();
    const { source, tidegate } = await gateway.api("GET", `/notification2/subscriptions/${subscriptionId}`);
    assert.equal(source.id, device.id);
    assert.deepEqual(tidegate.filters.map(({ plugin }) => plugin), ["sampling", "threshold"]);
    assert.deepEqual((await gateway.api("GET", TOPIC)).settings, { origin: "tidegate" });
  });

  await t.test("an edit keeps exact numbers and the fields that the form lacks", async () => {
    const target = `/notification2/subscriptions/${subscriptionId}`;
    const current = await gateway.api("GET", target);
    const json = JSON.stringify({ ...current, tidegate: { ...current.tidegate, gapMessages: true } });
    await gateway.api("PUT", `/tidegate/v1/subscriptions/${subscriptionId}`, json.replace('e":20', `e":${LIMIT}`));
    await follow("Edit");
    await label("If a plugin fails").selectOption("drop");
    await click("Save");
    await seePage("cloud");
    const { tidegate } = await gateway.api("GET", target);
    assert.deepEqual([tidegate.onFault, tidegate.gapMessages], ["drop", true]);
    await follow("Edit");
    assert.ok((await label("Settings of filter 2").inputValue()).includes(LIMIT));
    await click("Average per minute");
    assert.equal(await label("Transform 1").inputValue(), "window");
    assert.equal(await label("Settings of transform 1").inputValue(), '{"seconds":60}');
    await gateway.api("PUT", `/tidegate/v1/subscriptions/${subscriptionId}`, json);
    await click("Save");
    await see("changed elsewhere");
    await checkPage(page, "subscription-conflict");
  });

  await t.test("an existing topic keeps its settings, and a new one takes the chosen policy", async () => {
    await gateway.api("PUT", "/tidegate/v1/topics/persistent/old", { ttlSeconds: 600 });
    for (const [name, settings] of [["old", { ttlSeconds: 600 }], ["fresh", { onFull: "park" }]]) {
      await visit(page, "#/subscriptions/new");
      await label("Name").fill(name);
      await label("When a new queue is full").selectOption("park");
      await click("Create subscription");
      await seePage(name);
      const topic = await gateway.api("GET", `/tidegate/v1/topics/persistent/${name}`);
      assert.deepEqual(topic.settings, { origin: "tidegate", ...settings });
    }
    await click("Delete");
    await confirm("Delete");
    await seePage("Subscriptions");
    // A queue with settings outlives its subscription.
    await see("0 subscriptions", row("fresh"));
    assert.equal(await page.locator("tbody a[href^='#/subscriptions/']").count(), 2);
    await checkPage(page, "subscriptions");
  });

  await t.test("removing a processor that has state needs a confirmation", async () => {
    const { id } = await gateway.api("POST", "/notification2/subscriptions", {
      context: "tenant",
      subscription: "means",
      subscriptionFilter: { apis: ["measurements"] },
      tidegate: { transforms: [{ plugin: "window", settings: { seconds: 86400 } }] },
    });
    await (await gateway.mqtt({ clientId: "means" })).subscribeAsync("notification2/means", { qos: 1 });
    await measure(1);
    await eventually("the window is open", async () => {
      const { heldMessages, plugins } = await gateway.api("GET", `/tidegate/v1/subscriptions/${id}/usage`);
      return heldMessages === 0 && plugins[0].messages === 1;
    });
    await visit(page, `#/subscriptions/${id}/edit`);
    await click("Remove transform 1");
    await click("Save");
    await confirm("Cancel");
    await see("Nothing was saved.");
    await click("Save");
    await confirm("Delete the state");
    await see("None. Every selected message");
  });

  await t.test("an output is created and tested, and its secrets stay out of drafts", async () => {
    await visit(page, `#/subscriptions/${subscriptionId}`);
    await follow("Add an output");
    await seePage("New output");
    await checkPage(page, "output-kinds");
    await follow("HTTP endpoint");
    await label("Name").fill("hook");
    await label("Address").fill("http://user:hunter2@127.0.0.1/");
    await label("Headers").fill("X-Key: hunter2");
    await page.getByText("More settings").click();
    await label("Password").fill("hunter2");
    await label("User").fill("box");
    await label("Count redirects as delivered").selectOption("Yes");
    const drafts = await page.evaluate(() => JSON.stringify({ ...sessionStorage }));
    assert.ok(drafts.includes("hook") && !drafts.includes("hunter2"), drafts);
    await label("Address").fill(endpoint.url);
    await checkPage(page, "output-form");
    await click("Create output");
    await seePage("hook");
    outputId = currentId();
    await follow("Edit");
    await seePage("Edit output");
    const target = `/tidegate/v1/consumers/${outputId}`;
    await gateway.api("PUT", target, { push: { ...(await gateway.api("GET", target)).push, maxPerSecond: 9000 } });
    await click("Save");
    await click("Discard my edits and reload");
    await page.locator("[name=maxPerSecond][value='9000']").waitFor({ state: "attached" });
    await label("Batches").selectOption("JSON array");
    await label("Headers").fill("X-Key: ***\nX-Other: 1");
    await click("Save");
    await click("Send a test");
    await see("The test succeeded.");
    assert.match(endpoint.bodies.pop(), /^\[.*tidegate_Test/);
    // A site compares the stored secrets.
    const secrets = { user: "box", password: "hunter2", headers: { "X-Key": "hunter2", "X-Other": "1" } };
    const { push } = await gateway.api("GET", `/tidegate/v1/consumers/${outputId}`);
    assert.equal(push.acceptRedirects, true);
    const site = { outputs: { hook: { subscription: "cloud", ...push, ...secrets } } };
    const { changes } = await gateway.api("PUT", "/tidegate/v1/site?dryRun=true", site);
    assert.deepEqual(changes.filter(({ kind }) => kind === "output"), []);
  });

  await t.test("dead letters are inspected, retried and discarded", async () => {
    Object.assign(endpoint, { status: 400, answer: AWKWARD_TEXT });
    for (const value of [31, 32, 33]) await measure(value);
    await page.getByRole("button", { name: "View" }).nth(2).click();
    await page.getByRole("dialog").getByText('"value": 33').waitFor();
    await confirm("Close");
    await row('{"T":{"T":{"value":32}}}').waitFor();
    await checkPage(page, "output");
    endpoint.status = 200;
    await page.getByRole("button", { name: /^Retry the message/ }).first().click();
    await seeToast("Delivered the message.");
    assert.match(endpoint.bodies.pop(), /"value":31/);
    await page.getByRole("button", { name: /^Discard the message/ }).last().click();
    await confirm("Discard");
    await seeRows(1);
    await click("Discard all");
    await confirm("Discard");
    await page.getByRole("heading", { name: "Dead letters" }).waitFor({ state: "hidden" });
    assert.deepEqual((await gateway.api("GET", `/tidegate/v1/consumers/${outputId}/dead-letters`)).deadLetters, []);
  });

  await t.test("retrying all dead letters stops after ten failures in a row, and delivers in order", async () => {
    const values = Array.from({ length: 11 }, (_, index) => 60 + index);
    const sent = () => endpoint.bodies.splice(0).map((body) => Number(/"value":(\d+)/.exec(body)?.[1]));
    endpoint.status = 400;
    for (const value of values) await measure(value);
    await seeRows(11);
    sent();
    await click("Retry all");
    await seeToast("0 messages went through; 11 left.");
    assert.deepEqual(sent(), values.slice(0, 10));
    endpoint.status = 200;
    await seeCount("button[aria-busy]", 0);
    await click("Retry all");
    await seeToast("11 messages went through; 0 left.");
    assert.deepEqual(sent(), values);
  });

  await t.test("each kind of output is created, and an edit without changes changes nothing", async () => {
    await gateway.api("PUT", "/tidegate/v1/streams/weather", {});
    const pem = execFileSync("openssl", ["req", "-x509", "-newkey", "ed25519", "-nodes", "-subj", "/CN=box",
      "-keyout", "-"], { encoding: "utf8", stdio: "pipe" });
    const [key, certificate] = pem.split(/(?=-----BEGIN CERT)/);
    const { host } = new URL(endpoint.url);
    const kinds = {
      mqtt: [{ Address: `mqtt://a:b@${host}/{device}` }, `mqtt://a:***@${host}/{device}`],
      influx: [{ "Server URL": endpoint.url, "Bucket or database": "a&b", Organization: "acme", "API token": "t" },
        `${endpoint.url}/api/v2/write?org=acme&bucket=a%26b&precision=ms`],
      aws: [{ Endpoint: host, "MQTT topic": "a", "Client ID": "a",
        "Client certificate": certificate, "Private key": key }, `mqtts://${host}/a`],
      azure: [{ "Host name of the hub": host, "Client ID": "box", "Device key": "c2VjcmV0" },
        `mqtts://${host}/devices/box/messages/events/$.ct=application%252Fjson&$.ce=utf-8`],
      cumulocity: [{ Address: endpoint.url, User: "t1/a", Password: "b", "Gateway ID": "box" }, endpoint.url],
      stream: [{ Address: "stream:weather/{source}" }, "stream:weather/{source}"],
    };
    for (const [kind, [values, uri]] of Object.entries(kinds)) {
      await visit(page, `#/outputs/new?subscription=idle&kind=${kind}`);
      for (const [name, value] of Object.entries({ Name: kind, ...values })) await label(name).fill(value);
      await click("Create output");
      await seePage(kind);
      const target = `/tidegate/v1/consumers/${currentId()}`;
      const { push } = await gateway.api("GET", target);
      assert.equal(push.uri.replace(/\/$/, ""), uri);
      await follow("Edit");
      await click("Save");
      await seePage(kind);
      assert.deepEqual((await gateway.api("GET", target)).push, push);
    }
    await click("Delete");
    await confirm("Delete");
    await seePage("Outputs");
    assert.equal(await page.locator("tbody tr").count(), 6);
  });

  await t.test("the list shows a failing output, and pausing it keeps its backlog", async () => {
    endpoint.status = 500;
    await measure(41);
    await eventually("it fails", async () =>
      (await gateway.api("GET", `/tidegate/v1/consumers/${outputId}`)).lastError);
    await visit(page, "#/outputs");
    await page.getByRole("row", { name: /^hook Failing .*onerror/ }).waitFor();
    await checkPage(page, "outputs");
    await follow("hook");
    await click("Pause");
    await see("The output is paused.");
    endpoint.status = 200;
  });

  await t.test("the site file is the same as that of the command", async () => {
    const script = "() => true // é";
    await gateway.api("PUT", "/tidegate/v1/site", {
      plugins: { all: { file: "all.js", world: "filter", contentBase64: Buffer.from(script).toString("base64") } },
    });
    await visit(page, "#/outputs");
    await click("Download the site file");
    const [file] = await Promise.all([page.waitForEvent("download"), confirm("all.js")]);
    assert.equal(fs.readFileSync(await file.path(), "utf8"), script);
    await checkPage(page, "site-file");
    const [download] = await Promise.all([page.waitForEvent("download"), confirm("Save site.toml")]);
    const env = { TIDEGATE_URL: gateway.url, TIDEGATE_USER: "admin", TIDEGATE_PASSWORD: PASSWORD };
    const exported = execFileSync(process.env.TEST_BINARY, ["export"], { env, encoding: "utf8", stdio: "pipe" });
    assert.equal(fs.readFileSync(await download.path(), "utf8"), exported);
  });

  await t.test("a topic shows waiting and live messages, and a forgotten consumer is removed", async () => {
    const client = await gateway.mqtt({ clientId: "lost" });
    await client.subscribeAsync("notification2/cloud", { qos: 1 });
    await client.endAsync();
    await visit(page, "#/topics/persistent/cloud");
    await row("threshold").waitFor();
    await click("Show messages for hook");
    await page.getByRole("dialog").getByText('"value":41').waitFor();
    await confirm("Close");
    await click("Watch");
    await see("Shows the newest 50");
    const measurements = Array.from({ length: 500 }, () => reading(50));
    await gateway.api("POST", "/measurement/measurements", { measurements },
      { "Content-Type": "application/vnd.com.nsn.cumulocity.measurementcollection+json" });
    await see("Sampled");
    await seeCount("main details", 50);
    await click("Pause");
    await page.locator("main summary").first().click();
    await checkPage(page, "topic");
    await click("Remove the consumer lost");
    await confirm("Remove");
    await seeToast("Removed the consumer lost.");
    const { consumers } = await gateway.api("GET", TOPIC);
    assert.deepEqual(consumers.map(({ name, messages }) => [name, messages]), [["hook", 501]]);
  });

  await t.test("topic settings are changed, and a resumed output delivers", async () => {
    await click("Edit settings");
    await label("Quota in MiB").fill("0.125");
    await label("When full").selectOption("");
    await confirm("Save");
    await see("The quota is nearly used up.");
    assert.deepEqual((await gateway.api("GET", TOPIC)).settings, { origin: "tidegate", quotaBytes: 131072 });
    await visit(page, "#/topics");
    await checkPage(page, "topics");
    await visit(page, `#/subscriptions/${subscriptionId}`);
    await checkPage(page, "subscription");
    await follow("hook");
    await click("Resume");
    await eventually("the backlog is delivered", async () => (await gateway.api("GET", TOPIC)).figures.messages === 0);
  });

  await t.test("subscriptions that share a queue link to each other", async () => {
    const { id } = await gateway.api("POST", "/notification2/subscriptions",
      { context: "tenant", subscription: "cloud", subscriptionFilter: { apis: ["alarms"] } });
    await visit(page, "#/subscriptions");
    await see("2 subscriptions", row("cloud"));
    await follow("cloud");
    await follow(`Subscription ${id}`);
    await row(`Subscription ${subscriptionId}`).waitFor();
    await row("hook").waitFor();
  });

  await t.test("a user who can only read topics gets no actions and no messages", async (t) => {
    await gateway.addUser("reader", ["TENANT_STATISTICS_READ"]);
    const reader = await openConsole(t, gateway, { user: "reader", address: "#/topics/persistent/cloud" });
    await reader.getByRole("cell", { name: "hook" }).waitFor();
    assert.deepEqual(await reader.getByRole("main").getByRole("button").allTextContents(), []);
    const pages = await reader.getByRole("navigation").getByRole("link").allTextContents();
    assert.deepEqual(pages, ["Home", "Queues", "System"]);
  });

  await t.test("a user who only manages subscriptions also gets a topic that refuses no messages", async (t) => {
    await gateway.addUser("builder", ["NOTIFICATION_2_ADMIN"]);
    const builder = await openConsole(t, gateway, { user: "builder", address: "#/subscriptions/new" });
    await builder.getByLabel("Name").fill("mine");
    await click("Create subscription", builder);
    await builder.getByText("No outputs.").waitFor();
    assert.equal((await gateway.api("GET", "/tidegate/v1/topics/persistent/mine")).policy.onFull, "refill");
    await visit(builder, "#/subscriptions");
    assert.deepEqual(await builder.locator("td:first-child").allTextContents(), ["cloud", "old", "means", "mine"]);
    await visit(builder, "#/outputs");
    await builder.getByRole("link", { name: "hook" }).waitFor();
  });
});
