// From a secured asyncua server to a chart, in the console and on the command line.

import assert from "node:assert/strict";
import { spawn } from "node:child_process";
import fs from "node:fs";
import path from "node:path";
import { test } from "node:test";

import { requiredVariable } from "./gateway.js";
import { AWKWARD_TEXT, actionsOn, checkPage, eventually, openConsole, startGateway, visit } from "./harness.js";

const SERVER = new URL("../peers/opcua/server.py", import.meta.url).pathname;
const INPUT = "/tidegate/v1/inputs/line1";
const SECRET = "open sesame";
const nodeId = (name) => `nsu=urn:tidegate:test;s=${name}`;

/** The server trusts the certificates in the gateway's directory. */
async function startServer(t, { directory }) {
  const args = ["-B", SERVER, path.join(directory, "server"), "--trusted", directory, "--many", 30];
  const child = spawn(requiredVariable("TIDEGATE_PYTHON"), args);
  t.after(() => child.kill("SIGKILL"));
  let output = "";
  for (const stream of [child.stdout, child.stderr]) stream.on("data", (text) => (output += text));
  const [, port, digest] = await eventually("the server is ready", () => {
    assert.equal(child.exitCode, null, output);
    return /ready (\d+) (\w+)\n/.exec(output);
  });
  return { port, fingerprint: digest.toUpperCase().match(/../g).join(":") };
}

test("OPC UA", async (t) => {
  const gateway = await startGateway(t);
  const [server, page] = await Promise.all([
    startServer(t, gateway),
    openConsole(t, gateway, { address: "#/inputs" }),
  ]);
  const { click, confirm, follow, label, row, see, seePage, seeToast } = actionsOn(page);
  const file = (name) => path.join(gateway.directory, name);
  const nodes = async () => (await gateway.api("GET", INPUT)).driver.settings.nodes;
  const stateBecomes = (state) =>
    eventually(`the input is ${state}`, () => input("list").endsWith(` ${state}\n`));

  function input(...args) {
    const { status, stdout, stderr } = gateway.run("input", ...args);
    assert.equal(status, 0, stderr);
    return stdout;
  }

  await t.test("the form keeps the password out of its draft, and both sides trust each other", async () => {
    await follow("Connect equipment");
    await label("Connection").selectOption("OPC UA server");
    const values = { Name: "line1", "Server address": `127.0.0.1:${server.port}`, Password: SECRET, User: "gateway" };
    for (const [name, value] of Object.entries(values)) await label(name).filter({ visible: true }).fill(value);
    await label("Device name").filter({ visible: true }).fill("press");
    const stored = await page.evaluate(() => JSON.stringify([{ ...sessionStorage }, { ...localStorage }]));
    assert.ok(stored.includes("line1") && !stored.includes(SECRET), stored);
    await checkPage(page, "opcua-form");
    await click("Create input");
    await see(server.fingerprint);
    await see("Untrusted");
    await click("Approve");
    await see(/BadCertificateUntrusted.*the button below/);
    const [download] = await Promise.all([page.waitForEvent("download"), click("Download the certificate")]);
    await download.saveAs(file("gateway.der"));
    // The button is gone if the input's own next attempt came first.
    await page.getByRole("button", { name: "Try now" }).evaluateAll(([button]) => button?.click());
  });

  await t.test("ticked nodes and a folder are added read-only, and a name leads to its chart", async () => {
    await click("Hydraulics");
    await see("181.5 bar", row("Pressure"));
    await label("Pressure").check();
    await label("Target").check();
    const before = await row("Cycles").textContent();
    await eventually("the value is live", async () => await row("Cycles").textContent() !== before);
    await click("Add the ticked nodes");
    await seeToast("Added 2 nodes");
    const [pressure, target] = await nodes();
    assert.deepEqual(target, { name: target.name, node: nodeId("Hydraulics.Target") });

    await click(`Edit ${target.name}`);
    await label("Name").fill("v0");
    await label("Can be set").selectOption("Yes");
    await confirm("Save");
    await see("Can be set", row("v0"));
    for (const [opener, child] of [["Elements of LongArray", "Element"], ["Empty", "Field"]]) {
      await click("Objects");
      await click("Types");
      await click(opener);
      await see("0.5", row(child));
    }
    await click("Objects");
    await click("Many");
    await see("Page 1 of 2");
    await click("Add this whole folder");
    await seeToast("Added 30 nodes");
    assert.deepEqual((await nodes())[2], { name: "v0-2", node: nodeId("Many.v0") });
    await label("Find a node").fill("many.");
    await click("Remove 30 nodes");
    await confirm("Remove");
    await eventually("two nodes are left", async () => (await nodes()).length === 2);
    await label("Find a node").fill("");
    await follow(pressure.name);
    await see(/181\.5/, page.locator(".chart"));
  });

  await t.test("an edit keeps the password and the nodes, and the server's texts stay text", async () => {
    const before = await nodes();
    await page.route("**/query", async (route) => {
      const body = await (await route.fetch()).text();
      await route.fulfill({ body: body.replace(/"(Pressure|bar)"/g, JSON.stringify(AWKWARD_TEXT)) });
    }, { times: 2 });
    await visit(page, "#/inputs/line1/edit");
    await label("Security").selectOption("Basic256Sha256");
    await click("Save");
    await see("give the secret again");
    await label("Security").selectOption("");
    await label("Seconds between samples").fill("0.5");
    await click("Save");
    await seePage("line1");
    await click("Hydraulics");
    await see("181.5 <img src=x");
    await checkPage(page, "opcua-browser");
    assert.deepEqual(await nodes(), before);
  });

  await t.test("the input is disabled and enabled", async () => {
    assert.match(gateway.run("input", "disable", "line1").stderr, /the equipment stays as it is/);
    assert.match(input("show", "line1"), /^state: disabled$/m);
    assert.match(gateway.run("status").stdout, /^inputs .*disabled/m);
    await visit(page, "#/inputs");
    await see("Disabled", row("line1"));
    await follow("line1");
    await click("Enable");
    await click("Disable");
    await see("Rules switch off what they have switched on", page.getByRole("dialog"));
    await confirm("Disable");
    await stateBecomes("disabled");
    input("enable", "line1");
    await stateBecomes("running");
  });

  await t.test("the command line saves the certificate, browses, and prints settings that apply", async () => {
    assert.match(input("certificate", "line1", "--output", "copy"), /^fingerprint: (\w\w:){31}\w\w\nthumbprint: /);
    assert.deepEqual(fs.readFileSync(file("copy")), fs.readFileSync(file("gateway.der")));
    assert.match(input("browse", "line1", "--recursive"), /^Hydraulics\/Pressure +Double +read +181.5 bar +nsu=/m);
    const settings = input("browse", "line1", nodeId("Hydraulics"), "--settings");
    const source = `[inputs.line1]\nconnect = "opc.tcp://127.0.0.1:${server.port}"\ndriver.plugin = "opcua"`;
    fs.writeFileSync(file("site.toml"), `${source}\n[inputs.line1.driver.settings]\ndevice = "press"\n${settings}`);
    const applied = gateway.run("apply", "site.toml");
    assert.equal(applied.status, 0, applied.stderr);
    assert.equal((await nodes()).length, 3);

    fs.writeFileSync(file("password"), `${SECRET}\n`);
    input("update", "line1", "--settings", '{"user":"gateway"}', "--driver-password-file", "password");
    input("trust", "line1", "--withdraw");
    await stateBecomes("untrusted");
    assert.ok(input("trust", "line1").startsWith(`fingerprint: ${server.fingerprint}\n`));
    input("trust", "line1", server.fingerprint);
    assert.match(input("browse", "line1"), /^Hydraulics +folder/m);
  });

  await t.test("a changed certificate is a warning, and needs a confirmation", async () => {
    // Trusting another certificate gives the same state, without the slow start of a second server.
    input("trust", "line1", "--withdraw");
    const settings = JSON.stringify({ trust: "AB".repeat(32) });
    input("update", "line1", "--settings", settings, "--driver-password-file", "password");
    await stateBecomes("certificate-changed");
    assert.match(gateway.run("input", "trust", "line1").stderr, /warning: the certificate has changed/);
    await visit(page, "#/inputs/line1");
    await see("another machine is posing as the server");
    await checkPage(page, "opcua-changed");
    await click("Approve");
    await see(server.fingerprint, page.getByRole("dialog"));
    await confirm("Approve");
    await stateBecomes("running");
  });
});
