// The pages for inputs.

import assert from "node:assert/strict";
import { test } from "node:test";

import {
  ALLOW_LOOPBACK, AWKWARD_TEXT, PASSWORD, actionsOn, checkPage, eventually, openConsole, startGateway, visit,
} from "./harness.js";

const INPUTS = "/tidegate/v1/inputs";

test("inputs", async (t) => {
  const gateway = await startGateway(t, ALLOW_LOOPBACK);
  const client = await gateway.mqtt();
  const page = await openConsole(t, gateway, { address: "#/inputs" });
  const { click, confirm, label, row, see, seePage, seeToast } = actionsOn(page);
  const read = (name) => gateway.api("GET", `${INPUTS}/${name}`);
  const statusBecomes = (name, field, value) =>
    eventually(`${field} of ${name} is ${value}`, async () => (await read(name)).status[field] === value);

  async function save(text, name) {
    await click(text);
    await seePage(name);
  }

  async function startInput(name, kind) {
    await visit(page, "#/inputs?new=true");
    await label("Name").fill(name);
    await label("Read from").selectOption(kind);
  }

  await see("No inputs yet");
  await checkPage(page, "inputs-empty");

  await t.test("held messages show their fault, and are retried and discarded", async () => {
    const decoder = '{"plugin":"json","settings":{"device":"{1}"}}';
    const fields = '"topic":"tele/+/SENSOR","createDevices":false,"onFault":"hold"';
    await gateway.api("PUT", `${INPUTS}/plugs`, `{${fields},"decoder":${decoder}}`);
    for (const [device, payload] of [
      ["new", '{"energy":12345678901234567890}'],
      [AWKWARD_TEXT, AWKWARD_TEXT],
      ["binary", Buffer.from([0, 255, 16])],
      ["binary", '{"power":5}'],
    ]) await client.publishAsync(`tele/${device}/SENSOR`, payload, { qos: 1 });
    await statusBecomes("plugs", "heldMessages", 4);
    await visit(page, "#/inputs/plugs");
    const held = page.locator(".card", { hasText: "Held messages" });
    await held.getByText("no device has the external id 'new'").waitFor();
    await held.getByText("Waits behind an earlier message").waitFor();
    await held.getByText("00 ff 10").waitFor();
    await checkPage(page, "input-held");
    await click("View", held.locator("tr", { hasText: "energy" }));
    assert.equal(await page.locator("dialog pre").innerText(), '{\n  "energy": 12345678901234567890\n}');
    await confirm("Close");

    const device = (externalId) => ({ externalIds: [{ type: "c8y_Serial", externalId }] });
    await gateway.api("POST", "/inventory/managedObjects", { managedObjects: [device("new"), device("binary")] });
    await click("Retry all");
    await seeToast("3 left");
    await click("Discard failing");
    await confirm("Discard");
    await held.waitFor({ state: "hidden" });
    const { status } = await read("plugs");
    assert.deepEqual([status.decoded, status.dropped.discarded], [2, 2]);

    for (const payload of ["oops", "{}"]) await client.publishAsync("tele/new/SENSOR", payload, { qos: 1 });
    await statusBecomes("plugs", "heldMessages", 2);
    await click("Discard all");
    await confirm("Discard");
    await statusBecomes("plugs", "heldMessages", 0);
    assert.equal((await read("plugs")).status.dropped.discarded, 4);
  });

  await t.test("an edit warns of a canary, and keeps a decoder that has changed meanwhile", async () => {
    await gateway.api("PUT", `${INPUTS}/plugs/canary`, { plugin: "json", settings: { device: "x" }, share: 0.5 });
    await visit(page, "#/inputs/plugs/edit");
    await see("This input runs a canary");
    const decoder = { plugin: "json", settings: { device: "plug-{1}" } };
    await gateway.api("PUT", `${INPUTS}/plugs`, { ...(await read("plugs")), decoder });
    await label("Topic filter").fill("tele/#/SENSOR");
    await click("Save");
    await page.getByRole("alert").getByText("not a valid MQTT filter").waitFor();
    await label("Topic filter").fill("tele/+/STATE");
    await label("On a fault").selectOption("drop");
    await label("Quota in MiB").fill("2");
    await save("Save", "plugs");
    const saved = await read("plugs");
    assert.deepEqual([saved.topic, saved.onFault, saved.quotaBytes, saved.createDevices, saved.decoder],
      ["tele/+/STATE", "drop", 2 << 20, false, decoder]);
    await client.publishAsync("tele/a/STATE", "oops", { qos: 1 });
    await statusBecomes("plugs", "faults", 5);
  });

  await t.test("an edit or an older draft does not overwrite what was saved meanwhile", async () => {
    await visit(page, "#/inputs/plugs/edit");
    await label("Quota in MiB").fill("1e30");
    assert.ok(await label("Quota in MiB").evaluate(({ validity }) => validity.rangeOverflow));
    await label("Quota in MiB").fill("3");
    await gateway.api("PUT", `${INPUTS}/plugs`, { ...(await read("plugs")), maxDevices: 7 });
    await click("Save");
    await see("Nothing was saved");
    await page.reload();
    await see("They cannot be saved");
    await click("Save");
    await see("Nothing was saved");
    await click("Discard my edits and reload");
    await eventually("the form is current", async () => (await label("Quota in MiB").inputValue()) === "2");
    assert.equal((await read("plugs")).maxDevices, 7);
  });

  await t.test("discarding a draft keeps the focus in the form, and Cancel discards it too", async () => {
    await label("Quota in MiB").fill("4");
    await page.reload();
    await click("Discard them");
    assert.equal(await page.locator("form :focus").count(), 1);
    await label("Quota in MiB").fill("5");
    await page.getByRole("link", { name: "Cancel" }).click();
    await seePage("plugs");
    await visit(page, "#/inputs/plugs/edit");
    assert.equal(await label("Quota in MiB").inputValue(), "2");
  });

  await t.test("a webhook shows its secret once, and an edit keeps it", async () => {
    await startInput("plugs", "webhook");
    await click("Create input");
    await see("plugs already exists");
    await label("Name").fill("meters");
    await save("Create input", "meters");
    const [url, secret] = await page.locator(".copyable pre").allTextContents();
    await checkPage(page, "input-webhook");
    await visit(page, "#/inputs/meters/edit");
    await label("When full").selectOption("reject");
    await save("Save", "meters");
    assert.equal(await page.getByText(secret).count(), 0);
    const response = await fetch(url, { method: "POST", body: "{}", headers: { Authorization: `Bearer ${secret}` } });
    assert.equal(response.status, 202);
  });

  await t.test("a broker's password is in no draft, and an edit keeps it", async (t) => {
    const other = await startGateway(t);
    await startInput("remote", "broker");
    await label("Broker URL").fill(`mqtt://admin:${PASSWORD}@${other.addresses.mqtt}`);
    await label("Password").fill(PASSWORD);
    await label("User").fill("admin");
    const stored = await page.evaluate(() => JSON.stringify(sessionStorage));
    assert.ok(stored.includes("remote") && !stored.includes(PASSWORD), stored);
    await label("Broker URL").fill(`mqtt://${other.addresses.mqtt}`);
    await label("Topic filter").fill("first/#");
    await checkPage(page, "input-new");
    await save("Create input", "remote");

    await visit(page, "#/inputs/remote/edit");
    await label("User").fill("someone");
    await see("removes the stored password");
    await label("User").fill("admin");
    await label("Topic filter").fill("second/#");
    await save("Save", "remote");
    const sender = await other.mqtt();
    await eventually("the input reads the new topic", async () => {
      await sender.publishAsync("second/a", '{"t":1}', { qos: 1 });
      return (await read("remote")).status.decoded > 0;
    });

    await visit(page, "#/inputs/remote/edit");
    await label("Remove the stored password").check();
    await save("Save", "remote");
    await see("Cannot read the source");
  });

  await t.test("an input reads a stream", async () => {
    await gateway.api("PUT", "/tidegate/v1/streams/weather", { tenants: ["edge"] });
    await visit(page, "#/inputs?new=true&stream=weather");
    await label("Name").fill("weather");
    await label("Settings").fill('{"device": "{topic}"}');
    await save("Create input", "weather");
    await gateway.api("POST", "/tidegate/v1/streams/weather/records", { key: "roof", payload: '{"wind":3}', qos: 1 });
    await statusBecomes("weather", "decoded", 1);
    await gateway.api("GET", "/identity/externalIds/c8y_Serial/roof");
  });

  await t.test("the list shows problems, and inputs can be deleted", async () => {
    await visit(page, "#/inputs");
    await see("Dropping messages", row("plugs"));
    await see("Not connected", row("remote"));
    await see("Active", row("Stream weather"));
    await checkPage(page, "inputs-busy");
    await page.getByRole("link", { name: "remote" }).click();
    await click("Delete");
    await confirm("Delete");
    await row("Stream weather").waitFor();
    assert.equal(await page.locator("tbody tr").count(), 3);
  });

  await t.test("the page of an input that was deleted elsewhere says so", async () => {
    await visit(page, "#/inputs/weather");
    await gateway.api("DELETE", `${INPUTS}/weather`);
    await see("This page is no longer updated.");
    await visit(page, "#/inputs");
    assert.equal(await page.getByText("no longer updated").count(), 0);
  });

  await t.test("a reader is told which role is missing", async (t) => {
    await gateway.addUser("reader", ["INVENTORY_READ"]);
    const reader = await openConsole(t, gateway, { user: "reader", address: "#/inputs/plugs" });
    await reader.getByText("ROLE_TIDEGATE_INPUT_ADMIN").waitFor();
  });
});
