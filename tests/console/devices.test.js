// The pages for devices, registrations and alarms.

import assert from "node:assert/strict";
import { test } from "node:test";

import {
  AWKWARD_TEXT, PASSWORD, actionsOn, checkPage, eventually, openConsole, startGateway, visit,
} from "./harness.js";

const MINUTE_MS = 60_000;
const minutesAgo = (minutes) => new Date(Date.now() - minutes * MINUTE_MS).toISOString();
const range = (length) => Array.from({ length }, (_, index) => index);

async function createDevices(gateway) {
  const create = (object) => gateway.api("POST", "/inventory/managedObjects", { c8y_IsDevice: {}, ...object });
  const pump = await create({
    name: "Pump 1",
    type: "c8y_Pump",
    c8y_Hardware: { model: "P-200", serialNumber: { unexpected: true } },
    c8y_SupportedOperations: ["c8y_Restart", "c8y_Command"],
    c8y_RequiredAvailability: { responseInterval: 30 },
    externalIds: [{ type: "c8y_Serial", externalId: "SN-4711" }],
  });
  const awkward = await create({ name: AWKWARD_TEXT, type: AWKWARD_TEXT });
  const meter = await create({ name: "Meter" });
  const managedObjects = range(30).map((index) => ({ name: `Sensor ${10 + index}`, type: "sensor", c8y_IsDevice: {} }));
  await gateway.api("POST", "/inventory/managedObjects", { managedObjects });
  await gateway.api("POST", `/inventory/managedObjects/${pump.id}/childDevices`, { managedObject: { id: awkward.id } });

  const measurement = ({ id }, minutes, fragments) =>
    ({ source: { id }, type: "t", time: minutesAgo(minutes), ...fragments });
  const measurements = range(100).map((step) => measurement(pump, step / 2, {
    c8y_Temperature: {
      inlet: { value: 21.5 + 2 * Math.sin(step / 9), unit: "°C" },
      outlet: { value: 34 + 3 * Math.sin(step / 14), unit: "°C" },
    },
    c8y_Pressure: { P: { value: 1013.25 - step / 40, unit: "hPa" } },
  }));
  measurements.push(
    measurement(pump, 3 * 24 * 60, { "v1.battery": { "cell.a": { value: 87, unit: "%" } } }),
    measurement(awkward, 1, { [AWKWARD_TEXT]: { x: { value: 1, unit: AWKWARD_TEXT } } }),
    measurement(meter, 300, { channel: Object.fromEntries(range(300).map((value) => [`c${value}`, { value }])) }));
  await gateway.api("POST", "/measurement/measurements", { measurements });

  const alarm = ({ id }, type, severity, text, minutes) =>
    ({ source: { id }, type, severity, text, time: minutesAgo(minutes) });
  await gateway.api("POST", "/alarm/alarms", { alarms: [
    alarm(pump, "overheat", "CRITICAL", "The motor is too hot", 1),
    alarm(awkward, AWKWARD_TEXT, "MINOR", AWKWARD_TEXT, 2),
    ...range(25).map((index) => alarm(meter, `channel${index}`, "WARNING", `Channel ${index} is noisy`, 10 + index)),
  ] });
  const event = { source: { id: pump.id }, type: "door", text: AWKWARD_TEXT, time: minutesAgo(5) };
  await gateway.api("POST", "/event/events", event);
  return { pump, awkward, meter };
}

test("devices and alarms", async (t) => {
  const gateway = await startGateway(t);
  const page = await openConsole(t, gateway, { address: "#/devices" });
  const { click, confirm, label, row, see, seeCount, seeRows, seeToast } = actionsOn(page);
  const tile = (text) => page.locator(".stat", { hasText: text });

  await see("No devices yet");
  await checkPage(page, "devices-empty");
  await visit(page, "#/alarms");
  await see("No open alarms");
  await checkPage(page, "alarms-empty");
  const { pump, awkward, meter } = await createDevices(gateway);

  await t.test("the list has pages, a search and filters", async () => {
    await visit(page, "#/devices");
    assert.match(await row("Pump 1").innerText(), /Temperature inlet 21.5 °C.*Online\s+1 critical/s);
    await row("Meter").getByText("5 h ago").waitFor();
    await checkPage(page, "devices-busy");
    await click("Next");
    await seeRows(8);
    for (const [text, name] of [["sn-4711", "Pump 1"], ["nsor 17", "Sensor 17"], [`"a" 'b'`, AWKWARD_TEXT]]) {
      await page.getByRole("searchbox").fill(text);
      await eventually(`only ${name} is listed`, async () =>
        (await page.locator("tbody a").allTextContents()).join() === name);
    }
    await page.getByRole("searchbox").fill("') $orderby=\\");
    await see("No device matches");
    await visit(page, "#/devices?view=alarms");
    assert.equal(await page.locator("tbody tr").count(), 3);
  });

  await t.test("a device shows last values and charts, and follows new data", async () => {
    await visit(page, `#/devices/${pump.id}`);
    await tile("Pressure P").getByText("1,013.25 hPa").waitFor();
    await tile("V1 battery cell a").getByText("87 %").waitFor();
    await page.getByRole("img", { name: "Chart of Temperature inlet, Temperature outlet in °C" }).waitFor();
    // The battery's only reading is older than the range, and still holds.
    await page.getByRole("img", { name: /^Chart of .*battery.* in %$/ }).waitFor();
    assert.equal(await page.locator(".chart").count(), 3);
    await checkPage(page, "device");
    // Later measurements of another value must not hide the new pressure.
    const common = { source: { id: pump.id }, type: "t", time: minutesAgo(0) };
    const flows = range(40).map((value) => ({ ...common, flow: { flow: { value, unit: "l/s" } } }));
    const pressure = { ...common, c8y_Pressure: { P: { value: 990, unit: "hPa" } } };
    await gateway.api("POST", "/measurement/measurements", { measurements: [pressure, ...flows] });
    await tile("Pressure P").getByText("990 hPa").waitFor();
    await page.getByRole("img", { name: "Chart of Flow in l/s" }).waitFor();
    for (const label of ["Last 15 minutes", "Last 24 hours", "Last 7 days", "Last 30 days"]) {
      const response = page.waitForResponse(/v1\/history/);
      await page.getByLabel("Time range").selectOption({ label });
      assert.equal((await response).status(), 200, label);
    }
    await page.getByRole("img", { name: "Chart of V1 battery cell a in %" }).waitFor();
    // The chart of an earlier range stays until the new one is drawn.
    const axis = page.locator(".chart-x").first().filter({ hasText: /^(12:00)?(\d+ [A-Z][a-z]+(12:00)?){3,4}$/ });
    await axis.waitFor();
  });

  await t.test("hundreds of series have pages, and the range reaches back to the last value", async () => {
    await visit(page, `#/devices/${meter.id}`);
    await see("1–12 of 300 values");
    await seeCount(".chart", 12);
    assert.equal(await page.getByLabel("Time range").inputValue(), "6h");
    await click("Next");
    await tile("Channel c12").waitFor();
    await page.getByLabel("Filter values").fill("c299");
    await seeCount(".chart", 1);
  });

  await t.test("extreme and constant values have short labels and valid charts", async () => {
    const series = { a: [3.4028235e38], b: [1e308, -1e308], c: [1e-300], d: [0.2], e: [Number.MAX_VALUE], f: [5e-324] };
    const { id } = await gateway.api("POST", "/inventory/managedObjects", { name: "Extremes" });
    const measurements = Object.entries(series).flatMap(([name, values]) => values.map((value, index) =>
      ({ source: { id }, type: "t", time: minutesAgo(index + 1), x: { [name]: { value } } })));
    await gateway.api("POST", "/measurement/measurements", { measurements });
    await visit(page, `#/devices/${id}`);
    await seeCount(".chart", 6);
    await see("1e-300", tile("X c"));
    assert.doesNotMatch(await page.locator("main").innerHTML(), /NaN|Infinity|[\d,]{30}/);
    const chart = (name) => page.locator(".chart", { hasText: `X ${name}` });
    const ticks = await chart("d").locator(".chart-y span").allTextContents();
    assert.ok(ticks.every((tick) => tick > 0.1 && tick < 0.3), ticks.join());
    assert.match(await chart("b").locator(".chart-dots").getAttribute("d"), /^M0\.0 /);
    await visit(page, "#/devices/abc");
    await see("There is no such device.");
  });

  await t.test("events, children and details", async () => {
    await visit(page, `#/devices/${pump.id}/events`);
    await row(AWKWARD_TEXT).waitFor();
    await checkPage(page, "device-events");
    await visit(page, `#/devices/${pump.id}/children`);
    await page.getByRole("link", { name: AWKWARD_TEXT }).click();
    await page.locator(".chart").waitFor();
    await checkPage(page, "device-awkward");
    await visit(page, `#/devices/${awkward.id}/details`);
    await page.getByRole("link", { name: "Pump 1" }).waitFor();
    await visit(page, `#/devices/${pump.id}/details`);
    assert.match(await page.locator(".facts").innerText(),
      /SN-4711\s+Type\s+c8y_Pump.*Hardware\s+P-200\s+Availability/s);
    await checkPage(page, "device-details");
  });

  await t.test("operations are sent and cancelled", async () => {
    await visit(page, `#/devices/${pump.id}/operations`);
    await click("Restart");
    await confirm("Restart");
    await click("Cancel", row("c8y_Restart"));
    await row("Cancelled in the console").waitFor();
    await click("Send an operation");
    await page.getByLabel("Description").fill(AWKWARD_TEXT);
    await label("Operation").fill("[1]");
    await confirm("Send");
    await see("must be a JSON object");
    await label("Operation").fill('{"c8y_Command": {"text": "uptime"}}');
    await confirm("Send");
    await row("c8y_Command").getByText("Pending").waitFor();
    const [restart, command] = (await gateway.api("GET", "/devicecontrol/operations")).operations;
    assert.deepEqual([restart.status, restart.c8y_Restart, command.c8y_Command], ["FAILED", {}, { text: "uptime" }]);
    await checkPage(page, "device-operations");
  });

  await t.test("registrations are created, accepted and rejected", async () => {
    await gateway.addUser("bootstrap", ["DEVICE_BOOTSTRAP"]);
    const url = `${gateway.url}/devicecontrol/deviceCredentials`;
    const askForCredentials = async (id, securityToken) => (await fetch(url, {
      method: "POST",
      headers: { Authorization: `Basic ${btoa(`bootstrap:${PASSWORD}`)}`, "Content-Type": "application/json" },
      body: JSON.stringify({ id, securityToken }),
    })).status;
    await page.getByText("Other APIs").click();
    await page.getByRole("link", { name: "Registrations" }).click();
    await see("No open registrations");
    await checkPage(page, "registrations-empty");
    await click("Register a device");
    await page.getByLabel("Device ID").fill("<b>?&%");
    await confirm("Register");
    await row("<b>?&%").getByText("Waiting for the device").waitFor();
    for (const [id, token] of [["first"], ["second"], ["guarded", "1234"]]) {
      await gateway.api("POST", "/devicecontrol/newDeviceRequests", { id });
      assert.equal(await askForCredentials(id, token), 404);
    }
    await visit(page, "#/devices/registrations");
    const confirmWithPassword = async (name) => {
      await page.getByLabel("Your own password").fill(PASSWORD);
      await confirm(name);
    };
    await click("Accept", row("first"));
    await confirmWithPassword("Accept");
    await row("first").getByText("Accepted").waitFor();
    await checkPage(page, "registrations");
    await click("Accept all");
    await confirmWithPassword("Accept all");
    await seeToast("Accepted 1 device. Skipped 1 device");
    await click("Accept", row("guarded"));
    await page.getByLabel("Security token").fill("1234");
    await confirmWithPassword("Accept");
    await row("guarded").getByText("Accepted").waitFor();
    assert.equal(await askForCredentials("guarded", "1234"), 201);
    await click("Reject the device <b>?&%");
    await confirm("Reject");
    await row("<b>?&%").waitFor({ state: "detached" });
  });

  await t.test("alarms are filtered, acknowledged and cleared", async () => {
    await visit(page, "#/alarms");
    await see("Page 1 of 2");
    await row("too hot").getByRole("link", { name: "Pump 1" }).waitFor();
    await checkPage(page, "alarms-busy");
    await page.getByLabel("Severity").selectOption("CRITICAL");
    await seeRows(1);
    await click("Acknowledge");
    await row("Acknowledged").waitFor();
    await visit(page, `#/devices/${pump.id}/alarms`);
    await click("Clear");
    await see("No open alarms");
    await page.getByText("1 critical").waitFor({ state: "detached" });
    await page.getByLabel("Status").selectOption("CLEARED");
    await row("too hot").waitFor();
  });

  await t.test("a reader sees only what the roles allow, and no actions", async (t) => {
    await gateway.addUser("reader", ["INVENTORY_READ", "ALARM_READ", "DEVICE_CONTROL_READ"]);
    const reader = await openConsole(t, gateway, { user: "reader", address: "#/devices" });
    const refused = [];
    reader.on("response", (response) => response.status() >= 400 && refused.push(response.url()));
    for (const address of ["#/devices", "#/alarms", "#/devices/registrations", `#/devices/${pump.id}/operations`]) {
      await visit(reader, address);
      assert.ok(await reader.locator("tbody tr").count(), address);
      const buttons = await reader.locator("main button").allTextContents();
      assert.deepEqual(buttons.filter((text) => !["View", "Previous", "Next"].includes(text)), [], address);
    }
    const tabs = await reader.locator(".tabs a").allTextContents();
    assert.deepEqual(tabs, ["Alarms", "Operations", "Children", "Details"]);
    assert.deepEqual(refused, []);
  });
});

test("the values of an ordinary device", async (t) => {
  const gateway = await startGateway(t);
  const decoder = { plugin: "json", settings: { device: "{1}" } };
  await gateway.api("PUT", "/tidegate/v1/inputs/rooms", { topic: "rooms/+", decoder });
  const client = await gateway.mqtt();
  const report = (values) => client.publishAsync("rooms/hall", JSON.stringify(values), { qos: 1 });
  const listed = async () => (await gateway.api("GET", "/tidegate/v1/devices")).devices;
  await report({ battery: 90, linkquality: 70, mode: "eco", occupancy: true, online: true, temperature: 21.5 });
  const { objectId } = await eventually("the device exists", async () => (await listed()).find(({ online }) => online));
  const page = await openConsole(t, gateway, { address: "#/inputs" });
  const { click, confirm, label, row, see, seePage } = actionsOn(page);

  await t.test("arrive over the live stream, the main ones first", async () => {
    for (const [address, mode] of [["#/devices", "boost"], [`#/devices/${objectId}`, AWKWARD_TEXT]]) {
      await Promise.all([page.waitForResponse(/v1\/live/), visit(page, address)]);
      await see("Online");
      await page.route(/v1\/devices/, (route) => route.fulfill({ status: 500 }));
      await report({ mode });
      await see(mode.slice(0, 20));
      if (address === "#/devices") {
        assert.deepEqual(await row("hall").locator(".values > span").allTextContents(),
          ["Temperature 21.5", "Occupancy Detected", "Mode boost", "Battery 90", "+1 more"]);
      }
      await page.unrouteAll();
    }
    assert.deepEqual(await page.locator(".stat > span").allTextContents(),
      ["Temperature", "Occupancy", "Mode", "Battery", "Linkquality"]);
    assert.deepEqual(await page.locator("h2 + .stats .stat > span").allTextContents(), ["Battery", "Linkquality"]);
    await checkPage(page, "device-values");
  });

  await t.test("have a history of changes if they are text", async () => {
    await click("History of Mode");
    await row("eco").waitFor();
    assert.deepEqual(await page.locator("dialog td:last-child").allTextContents(), [AWKWARD_TEXT, "boost", "eco"]);
    await confirm("Close");
  });

  await t.test("get a label, a unit and a range in the settings, and can be hidden from Home", async () => {
    const { objectId } = (await listed())[0];
    const unfold = async (name) => {
      const section = page.locator("form details", { hasText: name });
      await section.locator("summary").click();
      return section;
    };
    const rule = { values: { t: "hall/temperature" }, when: "t > 90", then: [{ alarm: "Too hot" }] };
    await gateway.api("PUT", "/tidegate/v1/rules/hot", rule);
    await visit(page, `#/devices/${objectId}/settings`);
    await label("Area").fill("Cellar");
    await (await unfold("occupancy")).getByLabel("Hide on Home").check();
    await (await unfold("battery")).getByLabel("Stale after").fill("2h");
    const temperature = await unfold("temperature");
    for (const [name, text] of Object.entries({ Label: "Pipe", Unit: "K", Minimum: "100", Maximum: "80.5" })) {
      await temperature.getByLabel(name, { exact: true }).fill(text);
    }
    await click("Save");
    await see("values.temperature.min: is 100, which is above `max` (80.5)");
    await checkPage(page, "device-settings");
    await temperature.getByLabel("Minimum").fill("0");
    await click("Save");
    await see("The rule 'hot' compares `t` with 90");

    // Saving again keeps the values that stay folded.
    await label("Name").fill("Hall");
    await click("Save");
    await seePage("Hall");
    assert.deepEqual((await gateway.api("GET", "/tidegate/v1/device-settings/hall")).values, {
      temperature: { label: "Pipe", unit: "K", min: 0, max: 80.5 },
      occupancy: { hidden: true },
      battery: { maxAge: "2h" },
    });
    await visit(page, "#/?search=cellar");
    await page.getByRole("heading", { name: "Cellar" }).waitFor();
    assert.deepEqual(await page.locator(".home-values .home-value > span").allTextContents(), ["Pipe", "Mode"]);
    await see("21.5 K");
    await visit(page, "#/devices");
    await row("Cellar").waitFor();
    await visit(page, `#/devices/${objectId}`);
  });

  await t.test("stay when it is renamed", async () => {
    await click("Rename");
    await label("Name").fill("Entrance");
    await confirm("Save");
    await seePage("Entrance");
    await see("21.5");
    assert.deepEqual((await listed()).map(({ id, name }) => [id, name]), [["hall", "Entrance"]]);
  });

  await t.test("come from new hardware after a replacement, and go when it is deleted", async () => {
    const reportNew = (temperature) => client.publishAsync("rooms/0x51", JSON.stringify({ temperature }), { qos: 1 });
    await reportNew(25);
    const spare = await eventually("the new device exists", async () => (await listed()).find(({ id }) => id === "0x51"));
    await click("Replace");
    await page.getByRole("searchbox", { name: "Find a device by name or ID" }).fill("0x51");
    await click("Choose 0x51");
    await see(/0x51.* is retired and hidden on Home/, page.getByRole("dialog"));
    await see(/has never reported (?!.*temperature).*battery/, page.getByRole("dialog"));
    await confirm("Replace");
    await see("The device now uses the new hardware.");
    await reportNew(17.5);
    await see("17.5");
    await gateway.api("DELETE", `/tidegate/v1/devices/id:${spare.objectId}`);
    await click("Delete");
    await confirm("Delete");
    await see("No devices yet");
    assert.deepEqual(await listed(), []);
  });
});
