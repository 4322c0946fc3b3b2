// The sites of a central gateway: their list, the page of each, and their groups on Home.

import assert from "node:assert/strict";
import { test } from "node:test";

import {
  AWKWARD_TEXT, SIZES, actionsOn, checkPage, eventually, openConsole, startGateway, visit,
} from "./harness.js";

const SITES = "/tidegate/v1/sites";
const METER_PROBLEM = {
  summary: "The input meter is failing",
  cause: "unit 1: no answer",
  remedy: "Check the input's source or equipment, and the disk.",
};

/** Enrols a site, and returns functions that send its requests. */
async function enrol(gateway, name) {
  const { key } = await gateway.api("POST", SITES, { name });
  const headers = { authorization: `Basic ${btoa(`${name}:${key}`)}` };
  const post = (body) =>
    fetch(`${gateway.url}/tidegate/v1/link`, { method: "POST", headers, body: JSON.stringify(body) });
  headers["tidegate-link"] = (await post({ results: [] })).headers.get("tidegate-link");
  async function send(body) {
    const response = await post(body);
    assert.ok(response.ok, `${response.status} ${await response.text()}`);
  }
  let lastId = 0;
  const sendItem = (device, api, body) =>
    send({ data: { output: 1, items: [{ id: ++lastId, device, api, waitedSeconds: 0, body }] } });
  return {
    measure: (device, name, value) => sendItem(device, "measurements", { type: "t", [name]: { [name]: { value } } }),
    setStates: (device, values) => sendItem(device, "states", { time: new Date(), values }),
    raise: (device, severity, text) =>
      sendItem(device, "alarms", { type: `t${lastId}`, time: new Date(), severity, text }),
    report: (fields, heartbeatSeconds = 300) =>
      send({ report: { heartbeatSeconds, report: { version: "0.3.0", diskPercent: 4, ...fields } } }),
    poll: (instance) => send({ poll: { instance, session: instance, open: [], heartbeatSeconds: 300, wait: false } }),
  };
}

/** Enrols a site with one device, and sends its report. */
async function connect(gateway, name, fields, heartbeatSeconds) {
  const site = await enrol(gateway, name);
  await site.measure("pump", "flow", 1);
  await site.report(fields, heartbeatSeconds);
  return site;
}

test("a central gateway", async (t) => {
  const gateway = await startGateway(t);
  await connect(gateway, "quarry", { setupHash: "7d1c09be44a2" }, 1);
  const harbour = await connect(gateway, "harbour", { setupHash: "e03f5a7c91d8", backlogMessages: 1840, revisions: {} });
  const reasons = ["site.toml:12: the variable 'meter_host' has no value"];
  const attempt = { rollout: 2, revision: 4, state: "refused", reasons };
  const north = await connect(gateway, "north", {
    setupHash: "52b8c6f01e37+0ea3e6d1da53",
    problemCount: 1,
    problems: [METER_PROBLEM.summary],
    details: [METER_PROBLEM, { ...METER_PROBLEM, cause: "unit 2: no answer" }],
    revisions: { revision: 3, rollout: 1, attempt, localEdits: ["rule too-warm: changed"] },
  });
  await north.measure("cold-room", "temperature", 14.1);
  await north.measure("door", "contact", 1);
  await north.setStates("meter", { online: false });
  await north.raise("cold-room", "CRITICAL", "Too warm");
  await north.raise("meter", "MAJOR", "Offline");
  await north.raise("tidegate", "MINOR", METER_PROBLEM.summary);
  await gateway.api("POST", SITES, { name: "south" });
  await gateway.addUser("staff", ["INVENTORY_READ", "MEASUREMENT_READ", "ALARM_READ"]);

  const page = await openConsole(t, gateway, { address: "#/sites" });
  const { click, follow, label, row, see, seeCount, seePage, seeRows } = actionsOn(page);
  const card = (name, on = page) => on.locator(".home-device", { has: on.getByRole("link", { name, exact: true }) });
  const group = (name, on = page) => on.locator(`.home-site[data-key="${name}"]`);
  const problem = (text) => page.locator(".overview-problems li", { hasText: text });
  const seeTexts = (locator, texts) =>
    eventually(`the texts are ${texts}`, async () => (await locator.allTextContents()).join() === texts.join());

  await t.test("lists the sites that need attention first, with their alarms and revisions", async () => {
    await see("Silent");
    await seeTexts(page.locator("td[data-title=Site]"), ["quarry", "north", "harbour", "south"]);
    await see("3 alarms", row("north"));
    assert.match(await row("north").innerText(), /Runs 3\s+Target 4 Refused\s+Local edits/);
    await checkPage(page, "sites");
    await label("Find a site").fill("NOR");
    await seeRows(1);
  });

  await t.test("has a page for each site", async () => {
    await follow("north");
    await seePage("north");
    const { summary, remedy, cause } = METER_PROBLEM;
    await problem(summary).locator("summary").click();
    await seeTexts(problem(summary).locator("p"), [remedy, cause, "unit 2: no answer"]);
    for (const text of [...reasons, "rule too-warm: changed"]) await see(text);
    await seeRows(3);
    await seeTexts(page.locator(".home-device h3"), ["cold-room", "door", "meter", "pump"].map((it) => `north: ${it}`));
    await see("14.1", card("north: cold-room"));
    await see("Offline", card("north: meter"));
    await checkPage(page, "site");
    await click("Acknowledge", row("Too warm"));
    await see("Acknowledged", row("Too warm"));
  });

  await t.test("shows a site that is silent, has never connected, or does not exist", async () => {
    await visit(page, "#/sites/quarry");
    await see("The site does not respond");
    await see("Offline", card("quarry: pump"));
    await visit(page, "#/sites/south");
    for (const text of ["Never", "No open alarms.", "No devices to show"]) await see(text);
    await visit(page, "#/sites/nowhere");
    await seePage("Not found");
  });

  await t.test("groups Home by site, and marks the cards with alarms", async () => {
    await gateway.api("POST", "/inventory/managedObjects", { name: "lobby", c8y_IsDevice: {} });
    await visit(page, "#/");
    await seeTexts(page.locator(".home-site h2"), ["harbour", "north", "quarry"]);
    await seeTexts(group("north").locator("> header .badge"), ["Connected", "3 alarms", "1 problem"]);
    await seeTexts(card("north: meter").locator("header .badge"), ["Offline", "1 alarm"]);
    await see("1 alarm", card("north: cold-room"));
    await see("Closed", card("north: door"));
    await card("lobby").waitFor();
    assert.equal(await card("north: tidegate").count(), 0);
    await see("3 open alarms");
    assert.equal(await problem("The site north reports 1 problem.").count(), 1);
    await checkPage(page, "home-sites");
    await click("Show the devices of north");
    await seeCount(".home-site .home-device", 2);
  });

  await t.test("shows only the headings of the sites on a phone", async () => {
    await page.setViewportSize(SIZES.phone);
    await visit(page, "#/");
    await seeCount(".home-site .home-device", 0);
    await click("Show the devices of harbour");
    await card("harbour: pump").waitFor();
    await page.setViewportSize(SIZES.desktop);
  });

  await t.test("says that a site has recovered while its alarm is still open", async (t) => {
    // The gateway would raise this alarm only after 30 seconds of silence.
    await page.route("**/alarm/alarms?*", silenceAlarms);
    await visit(page, "#/");
    await problem("The site harbour has recovered.").waitFor({ state: "attached" });
    assert.equal(await problem(/harbour does not respond|quarry has recovered/).count(), 0);
    await page.unrouteAll();

    // This user may not list the sites.
    const staff = await openConsole(t, gateway, { user: "staff" });
    await see("3 alarms", group("north", staff));
    assert.equal(await group("north", staff).locator("h2 a").count(), 0);
    await staff.route("**/alarm/alarms?*", silenceAlarms);
    await visit(staff, "#/");
    await see("The site harbour has recovered.", staff);
    await see("The site quarry does not respond", staff);
  });

  await t.test("counts alarms that are too many to list", async () => {
    const source = { id: (await gateway.api("GET", "/tidegate/v1/devices/north:device:pump")).objectId };
    const alarms = Array.from({ length: 200 }, (_, index) =>
      ({ source, type: `t${index}`, time: new Date(), severity: "CRITICAL", text: "Runs dry" }));
    while (alarms.length > 0) await gateway.api("POST", "/alarm/alarms", { alarms: alarms.splice(0, 50) });
    await visit(page, "#/");
    await see("203 open alarms");
    await see("1 alarm", card("north: meter"));
    await visit(page, "#/sites/north");
    await see("The most urgent 100 of 203 open alarms");
  });

  await t.test("says when two gateways share a key", async () => {
    for (const instance of [1, 2, 1, 2, 1, 2, 1, 2]) await harbour.poll(instance);
    await visit(page, "#/sites");
    await see("Several gateways use its key", row("harbour"));
  });

  await t.test("shows what a site says as text", async () => {
    const problems = { version: AWKWARD_TEXT, problemCount: 3, problems: [AWKWARD_TEXT] };
    const west = await connect(gateway, "west", { ...problems, details: [{ summary: AWKWARD_TEXT, remedy: "Wait." }] });
    await visit(page, "#/sites");
    await see("and 2 more");
    await checkPage(page, "sites-awkward");
    await follow("west");
    await problem("<img").locator("summary").click();
    for (const text of ["sends the cause only if", "2 more problems", "No roll-out concerns"]) await see(text);

    const lines = [AWKWARD_TEXT];
    const failure = { ...attempt, state: "failed", reasons: lines };
    await west.raise(AWKWARD_TEXT, "WARNING", AWKWARD_TEXT);
    await west.report({
      ...problems,
      details: [{ summary: AWKWARD_TEXT, cause: AWKWARD_TEXT, remedy: AWKWARD_TEXT }],
      revisions: { attempt: failure, localEdits: lines, leftovers: lines, warnings: lines },
    });
    await visit(page, "#/sites/west");
    await see("the site has gone back");
    await problem("<img").locator("summary").click();
    await checkPage(page, "site-awkward");
  });
});

/** Answers a request for the open alarms with those of two sites that are or were silent. */
function silenceAlarms(route) {
  const alarms = ["harbour", "quarry"].map((name, index) => ({
    id: String(index),
    source: { id: "1", name: "Tidegate" },
    type: `tidegate_Problem_site ${name}`,
    text: `The site ${name} does not respond`,
    severity: "MAJOR",
    status: "ACTIVE",
    time: new Date(),
    tidegate_Problem: { causes: [{ status: "silent" }] },
  }));
  return route.fulfill({ json: { alarms, statistics: { totalElements: alarms.length } } });
}
