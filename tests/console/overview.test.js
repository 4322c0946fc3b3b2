// The guide, and the system's page: the diagram, problems, charts and roles. The page updates every two seconds, so
// each test makes as many changes as it can before it waits.

import assert from "node:assert/strict";
import { test } from "node:test";

import {
  ALLOW_LOOPBACK, AWKWARD_TEXT, PASSWORD, actionsOn, checkPage, eventually, openConsole, startEndpoint, startGateway,
  visit,
} from "./harness.js";

const READING = JSON.stringify({ temperature: 21.5 });

test("the overview shows refused logins until the device logs in", async (t) => {
  const gateway = await startGateway(t);
  await gateway.addUser("greenhouse", []);
  const page = await openConsole(t, gateway, { address: "#/system" });
  const { see } = actionsOn(page);
  await see("Healthy");
  const login = { username: "greenhouse", clientId: AWKWARD_TEXT };
  await assert.rejects(gateway.mqtt({ ...login, password: "outdated password" }));

  await page.getByText("Needs attention", { exact: true }).waitFor();
  await page.getByText('The user "greenhouse" cannot log in').click();
  await see('1 refused MQTT login as "greenhouse" from 127.0.0.1');
  const row = page.getByRole("row", { name: /greenhouse/ });
  const cells = await row.getByRole("cell").allTextContents();
  assert.deepEqual(cells.slice(0, 2), ["greenhouse", "127.0.0.1"]);
  assert.ok(cells[2].startsWith("<img src=x"), cells[2]);
  assert.deepEqual([...cells.slice(3, 6), cells[7]], ["MQTT", "Wrong password", "1", "Cannot log in"]);
  await checkPage(page, "overview-refused-logins");

  await gateway.mqtt(login);
  await row.getByText("Probably resolved").waitFor();
  await see("Healthy");
});

test("the overview", async (t) => {
  const gateway = await startGateway(t, ALLOW_LOOPBACK);
  const [page, client, cloud, broken] =
    await Promise.all([openConsole(t, gateway), gateway.mqtt(), startEndpoint(t), startEndpoint(t)]);
  const { see } = actionsOn(page);
  const card = (title) => page.locator("section", { has: page.getByRole("heading", { name: title, exact: true }) });
  const [guide, diagram] = [card("Get started"), card("Message flow")];
  const node = (name) => diagram.getByRole("link", { name });
  const publish = (topic, payload = READING) => client.publishAsync(topic, payload, { qos: 1 });
  const addInput = (name, topic) => gateway.api("PUT", `/tidegate/v1/inputs/${name}`,
    { topic, decoder: { plugin: "json", settings: { device: "{1}" } } });
  const subscribe = (subscription) => gateway.api("POST", "/notification2/subscriptions",
    { context: "tenant", subscription, subscriptionFilter: { apis: ["measurements"] } });
  const addOutput = (subscription, subscriber, { url }) =>
    gateway.api("POST", "/tidegate/v1/consumers", { subscription, subscriber, push: { uri: url } });

  await t.test("guides from an empty gateway to the first output", async () => {
    await see("No devices yet");
    const port = gateway.addresses.mqtt.split(":")[1];
    const command = await guide.locator("pre").textContent();
    assert.ok(command.startsWith(`mosquitto_pub -h 127.0.0.1 -p ${port} -u admin -P "$TIDEGATE_PASSWORD" `), command);
    assert.ok(!(await page.content()).includes(PASSWORD));
    await checkPage(page, "home-empty");

    const [, topic, payload] = /-t (\S+) -m '(.*)'$/.exec(command);
    await publish(topic, payload);
    await guide.getByRole("link", { name: "Open the explorer" }).waitFor();
    assert.equal(await guide.getByText("(done)").count(), 1);

    await addInput("hall", "hall/+");
    await subscribe("Climate");
    const { id } = await addOutput("Climate", "cloud", cloud);
    await publish(topic, payload);
    await guide.getByText("Your site is set up").waitFor();
    await guide.getByRole("button", { name: "Hide the guide" }).click();
    assert.equal(await guide.count(), 0);
    await visit(page, "#/system");
    await see("Healthy");
    assert.equal(await node(/^Output cloud/).getAttribute("href"), `#/outputs/${id}`);
    await node("Subscription Climate measurements").waitFor();
  });

  await t.test("shows problems as they arise, and keeps the focus", async () => {
    const focused = await node(/^Input hall/).elementHandle();
    await focused.focus();
    Object.assign(broken, { status: 503, answer: `${AWKWARD_TEXT} lacks \`key\`` });
    const archive = await addOutput("Climate", "archive", broken);
    await addInput("awkward", `${AWKWARD_TEXT}/+`);
    await publish(`${AWKWARD_TEXT}/1`, Buffer.from([0xff, 0]));
    await publish("hall/sensor2");
    const source = await gateway.api("POST", "/inventory/managedObjects", { name: "pump", c8y_IsDevice: {} });
    const alarm = { source: { id: source.id }, type: "t", text: "Hot", severity: "MAJOR", time: new Date() };
    await gateway.api("POST", "/alarm/alarms", alarm);

    await node(/^Output archive Failing.*1 waiting/).waitFor();
    await node(/^Input awkward Held/).waitFor();
    // A rate is above zero only for a while after a message.
    await eventually("the input shows a rate", async () => {
      await publish("hall/sensor2");
      return node(/^Input hall hall\/\+ [1-9]/).count();
    });
    assert.ok(await focused.evaluate((element) => element === document.activeElement));
    assert.ok((await node(/^Input awkward/).getAttribute("title")).includes(AWKWARD_TEXT));
    await page.getByText("Needs attention", { exact: true }).waitFor();
    await page.getByText("The input awkward is holding data back.").click();
    await page.getByText("The consumer archive of Climate is failing.").click();
    await see("Look at the messages");
    await see("Check the address");
    const problems = await card("What needs attention").getByRole("listitem").allTextContents();
    assert.match(problems[0], /Check the address.*archive of Climate: .*<img src=x/);
    assert.match(problems[1], /Look at the messages.*awkward: 1 message held/);
    const links = await card("What needs attention").getByRole("link").evaluateAll((all) => all.map((a) => a.hash));
    assert.deepEqual(links, [`#/outputs/${archive.id}`, "#/inputs/awkward"]);
    assert.deepEqual(await card("What needs attention").locator("code").allTextContents(),
      ["key", "tidegate input held awkward"]);
    assert.equal(await card("Held and dropped").getByRole("listitem").textContent(),
      "Input awkwardDecoding failed1 held");
    await page.getByRole("link", { name: "Open alarms 1 1 critical or major" }).waitFor();
    await node("3 devices").waitFor();
    await checkPage(page, "overview-problems");
  });

  await t.test("keeps a large site small, without hiding its problems", async () => {
    await Promise.all(Array.from({ length: 25 }, (_, index) =>
      Promise.all([addInput(`a${index}`, `a${index}/+`), subscribe(`A${index}`)])));
    await node("22 more inputs").waitFor();
    await node("20 more queues").waitFor();
    assert.equal(await node(/^(Input awkward|Input hall|Output archive)/).count(), 3);
    await diagram.getByRole("button", { name: "Show more" }).press("Enter");
    assert.equal(await node(/^Input /).count(), 20);
    await node("6 more queues").waitFor();
    await checkPage(page, "overview-large");
  });

  await t.test("shows a reader the history, and no links to forbidden pages", async (t) => {
    await gateway.addUser("reader", ["TENANT_STATISTICS_READ"]);
    const reader = await openConsole(t, gateway, { user: "reader" });
    await reader.getByRole("link", { name: "Show the system" }).click();
    // One point is the current rate, and the others are samples that the gateway recorded.
    await reader.locator(".chart-plot[aria-label='Messages per second'] .series-0 .chart-line[d*=L]")
      .waitFor({ state: "attached" });
    const addresses = await reader.locator("main a").evaluateAll((links) => links.map((link) => link.hash));
    assert.ok(addresses.length > 0 && addresses.every((address) => address.startsWith("#/topics")), `${addresses}`);
    assert.equal(await reader.getByRole("heading", { name: /Disk|Open alarms|Get started/ }).count(), 0);
  });
});
