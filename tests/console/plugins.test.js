// The pages for plugins.

import assert from "node:assert/strict";
import fs from "node:fs";
import { test } from "node:test";

import { AWKWARD_TEXT, actionsOn, checkPage, eventually, openConsole, startGateway, visit } from "./harness.js";

const COMPONENT = fs.readFileSync(new URL("../../gateway/components/sampling.wasm", import.meta.url));
const SCRIPT = `export default function filter() { throw new Error(${JSON.stringify(AWKWARD_TEXT)}); }`;

test("plugins", async (t) => {
  const gateway = await startGateway(t, "[plugins]\nquarantine_faults = 2");
  const page = await openConsole(t, gateway, { address: "#/plugins" });
  const { click, confirm, see, seeToast } = actionsOn(page);
  const upload = async (name, content) => {
    await page.getByLabel("File").setInputFiles({ name, mimeType: "text/plain", buffer: Buffer.from(content) });
    await click("Upload");
  };

  await t.test("a broken upload shows the gateway's error, and a correct one its version", async () => {
    await see("No plugins of your own yet");
    await checkPage(page, "plugins-empty");
    await click("Upload a plugin");
    await upload("Hot One.js", "export default function filter( {");
    await page.getByRole("alert").getByText("SyntaxError").waitFor();
    await checkPage(page, "plugin-upload");
    await upload("other.js", SCRIPT);
    const workbench = page.getByRole("link", { name: "Open in the workbench" });
    assert.equal(await workbench.getAttribute("href"), "#/workbench?plugin=hot-one");
  });

  await t.test("a component is uploaded, downloaded and deleted", async () => {
    await click("Upload a new version");
    await upload("a.wasm", COMPONENT);
    const [download] = await Promise.all([page.waitForEvent("download"), click("Download version 2")]);
    assert.equal(download.suggestedFilename(), "hot-one.wasm");
    assert.ok(fs.readFileSync(await download.path()).equals(COMPONENT));
    await click("Delete version 2");
    await confirm("Delete");
    await page.getByRole("cell", { name: "v2" }).waitFor({ state: "detached" });
  });

  await t.test("a quarantine is shown and lifted, and a plugin in use cannot be deleted", async () => {
    await gateway.api("POST", "/notification2/subscriptions", {
      context: "tenant",
      subscription: "cloud",
      subscriptionFilter: { apis: ["events"] },
      tidegate: { filters: [{ plugin: "hot-one" }], onFault: "hold" },
    });
    await gateway.api("PUT", "/tidegate/v1/streams/sink", {});
    await gateway.api("POST", "/tidegate/v1/consumers",
      { subscription: "cloud", subscriber: "sink", push: { uri: "stream:sink/a" } });
    const { id } = await gateway.api("POST", "/inventory/managedObjects", {});
    const quarantine = async () => (await gateway.api("GET", "/tidegate/v1/plugins/hot-one/versions/1")).quarantine;
    await eventually("the plugin is in quarantine", async () => {
      await gateway.api("POST", "/event/events", { source: { id }, type: "t", text: "t", time: new Date() });
      return quarantine();
    });
    await visit(page, "#/plugins");
    await page.getByRole("row", { name: "hot-one filter 1 queue Quarantined" }).waitFor();
    const use = page.getByRole("row", { name: "Subscription cloud Quarantined hot-one" });
    assert.equal(await use.locator(".meter.bad rect").getAttribute("width"), "100%", "it has all the faults");
    await Promise.all([page.waitForResponse(/sortBy=memory/), page.getByLabel("Rank by").selectOption("memory")]);
    await checkPage(page, "plugins");
    await page.getByRole("link", { name: "hot-one" }).click();
    await page.getByRole("link", { name: "cloud" }).waitFor();
    await checkPage(page, "plugin");
    const readsLeftToRight = await page.locator(".notice bdi").first().evaluate((reason) => {
      const walker = document.createTreeWalker(reason, window.NodeFilter.SHOW_TEXT);
      while (!walker.nextNode().data.includes("(line"));
      const [first, second] = [1, 2].map((offset) => {
        const range = document.createRange();
        const start = walker.currentNode.data.indexOf("(line") + offset;
        range.setStart(walker.currentNode, start);
        range.setEnd(walker.currentNode, start + 1);
        return range.getBoundingClientRect().left;
      });
      return first < second;
    });
    assert.ok(readsLeftToRight, "the override in the script's error must not reverse the line number");
    await click("Lift the quarantine");
    await seeToast("Lifted the quarantine.");
    assert.equal(await quarantine(), undefined);
    await click("Delete");
    await confirm("Delete");
    await page.locator(".toasts .bad").getByText("cloud").waitFor();
  });

  await t.test("a user who manages inputs can only read and download", async (t) => {
    await gateway.addUser("inputs", ["TIDEGATE_INPUT_ADMIN"]);
    const reader = await openConsole(t, gateway, { user: "inputs", address: "#/plugins/hot-one" });
    assert.deepEqual(await reader.getByRole("main").getByRole("button").allTextContents(), ["Download"]);
    await visit(reader, "#/plugins/json");
    await reader.getByText("Built in").waitFor();
  });
});
