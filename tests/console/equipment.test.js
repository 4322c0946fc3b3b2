// Inputs that ask for their data: drivers, HTTP polling and the box itself.

import assert from "node:assert/strict";
import { once } from "node:events";
import fs from "node:fs";
import net from "node:net";
import { test } from "node:test";

import {
  AWKWARD_TEXT, actionsOn, checkPage, eventually, openConsole, startEndpoint, startGateway, visit,
} from "./harness.js";

const INPUTS = "/tidegate/v1/inputs";
const REQUEST_BYTES = 12;
/** 230.5 as `f32` with swapped words, and two more registers. */
const REGISTERS = { 52: 0x8000, 53: 0x4366, 54: 215, 55: 7 };
const SCRIPT = "export function onLine(text, { settings, report }) { report(settings.device, { weight: +text }); }";

/** Returns the port. */
async function listen(t, serve) {
  // The connection breaks when the test kills the gateway.
  const server = net.createServer((socket) => serve(socket.on("error", () => {})));
  await once(server.listen(0, "127.0.0.1"), "listening");
  t.after(() => server.close());
  return String(server.address().port);
}

/** Only unit 1 exists. */
function answerRead(request) {
  const [unit, code] = request.subarray(6);
  const address = request.readUInt16BE(8);
  const words = Array.from({ length: request.readUInt16BE(10) }, (_, index) => REGISTERS[address + index]);
  const exception = unit === 1 ? words.includes(undefined) && 2 : 11;
  const data = words.flatMap((word) => [word >> 8, word & 0xff]);
  const answer = exception ? [unit, code | 0x80, exception] : [unit, code, data.length, ...data];
  return Buffer.from([...request.subarray(0, 5), answer.length, ...answer]);
}

function serveModbus(socket) {
  socket.on("readable", () => {
    for (let request; (request = socket.read(REQUEST_BYTES)); ) socket.write(answerRead(request));
  });
}

test("equipment", async (t) => {
  const gateway = await startGateway(t);
  const modbusPort = await listen(t, serveModbus);
  const page = await openConsole(t, gateway, { address: "#/inputs" });
  const { click, confirm, follow, label, row, see, seePage, seeToast } = actionsOn(page);
  const read = (name) => gateway.api("GET", `${INPUTS}/${name}`);
  const inDialog = (text) => page.getByRole("dialog").getByLabel(text, { exact: true });
  const chooseFile = (name, buffer) => label("CSV register map").setInputFiles({ name, mimeType: "text/csv", buffer });

  async function enter(values, find = label) {
    for (const [name, value] of Object.entries(values)) {
      const control = find(name).filter({ visible: true }).last();
      const isSelect = await control.evaluate((element) => element.localName === "select");
      await (isSelect ? control.selectOption(value) : control.fill(value));
    }
  }

  async function start(name, kind, values) {
    await visit(page, "#/inputs?new=true");
    await enter({ Name: name, "Read from": kind, ...values });
  }

  async function save(text, name) {
    await click(text);
    await seePage(name);
    return read(name);
  }

  async function downloaded(buttonName) {
    const [file] = await Promise.all([page.waitForEvent("download"), click(buttonName)]);
    return fs.readFileSync(await file.path(), "utf8");
  }

  function valueBecomes(device, name, expected) {
    return eventually(`${device}/${name} is ${expected}`, async () => {
      const { devices } = await gateway.api("GET", "/tidegate/v1/devices?pageSize=100");
      return devices.find(({ id }) => id === device)?.values[name]?.value === expected;
    });
  }

  await t.test("a test read finds the type and byte order, and adds the register", async () => {
    await follow("Connect equipment");
    await enter({ Name: "cellar", Host: "127.0.0.1", Port: modbusPort, "Device name": "meter" });
    await enter({ "Seconds between polls": "1" });
    await save("Create input", "cellar");
    await see(/^Open$/, page.locator(".stats"));
    await enter({ Table: "input", Address: "9" });
    await click("Read");
    await see(/exception 2/i, page.getByRole("alert"));
    await see("01 84 02");
    await enter({ Address: "0x34" });
    await click("Read");
    await see("8000 4366 00d7 0007");
    await checkPage(page, "input-test-read");
    await click("230.5: add as f32, cdab");
    await enter({ Name: "voltage", "Unit of measure": "V" }, inDialog);
    await checkPage(page, "input-register");
    await confirm("Add");
    await seeToast("Added voltage to meter");
    await valueBecomes("meter", "voltage", 230.5);

    await click("230.5: add as f32, cdab");
    await enter({ Name: "voltage" }, inDialog);
    await confirm("Add");
    await see("voltage", page.getByRole("dialog").getByRole("alert"));
    await confirm("Cancel");
    await click("Refresh");
    await see("04 04 80 00 43 66");
    assert.match(await downloaded("Download"), / > .* 01 04 00 34 00 02\n/);
  });

  await t.test("registers and a spreadsheet's map are edited, and a dead unit shows as a problem", async () => {
    await visit(page, "#/inputs/cellar/edit");
    await click("Edit voltage");
    await enter({ "Multiply by": "-2" }, inDialog);
    await confirm("Apply");
    await click("Add a register");
    await enter({ Name: "mode", Table: "holding", Address: "55", Type: "u16", "Can be set": "true" }, inDialog);
    await confirm("Add");
    await click("Add a unit");
    await enter({ "Device name": AWKWARD_TEXT });
    await chooseFile("pump.xlsx", Buffer.from("PK\x03\x04\x14\0"));
    await seeToast("Save the sheet as CSV");
    const csv = "name;table;address;type;unit;scale\r\nflow;input;54;i16;°C;0,1\r\n";
    await chooseFile("pump.csv", Buffer.from(`\ufeff${csv.replace("i16", "i17")}`, "utf16le"));
    await page.getByRole("button", { name: "Remove the map pump" }).waitFor();
    await click("Save");
    await see(/row 2.*type/, page.getByRole("alert"));
    await chooseFile("pump.csv", Buffer.from(csv, "latin1"));
    await seeToast("Line 2 of pump.csv is not UTF-8");
    await enter({ Encoding: "windows-1252" });
    await eventually("the map is replaced", async () => await downloaded("Download the map pump") === `\ufeff${csv}`);
    await page.reload();
    await see("This form has unsaved edits");
    await checkPage(page, "input-modbus-form");
    const { maps, units } = (await save("Save", "cellar")).driver.settings;
    assert.deepEqual([maps, units[1]], [{ pump: csv }, { id: 2, device: AWKWARD_TEXT, map: "pump" }]);
    assert.equal(units[0].registers[1].writable, true);
    await valueBecomes("meter", "voltage", -461);
    await see("Has problems");
    await see(/unit 2 .*<img src=x/, page.locator(".notice"));
  });

  await t.test("a serial port is offered, keeps its settings, and shows why it cannot be opened", async () => {
    const path = `${gateway.directory}/unplugged`;
    await page.route("**/serial-ports", (route) => route.fulfill({ json: { ports: [{ path, device: path }] } }));
    await start("grid", "connect", { Connection: "serial", Driver: "p1", "Require a checksum": "false" });
    const offered = await page.locator("datalist option").getAttribute("value");
    await page.unroute("**/serial-ports");
    await enter({ "Serial port": offered, "Baud rate": "9600", Parity: "even", "Data bits": "7" });
    await checkPage(page, "input-serial-form");
    const { connect, driver } = await save("Create input", "grid");
    assert.equal(connect, `serial://${path}?baud=9600&parity=even&dataBits=7`);
    assert.deepEqual(driver, { plugin: "p1", settings: { checksum: false } });
    await see("Not connected");

    await gateway.api("PUT", `${INPUTS}/grid`, { driver, connect: connect.replace(/\?.*/, (s) => s.toUpperCase()) });
    await follow("Edit the driver");
    await enter({ Driver: "sunspec", "Allow control": "true" });
    const changed = await save("Save", "grid");
    assert.equal(changed.connect, connect);
    assert.deepEqual(changed.driver.settings, { units: [{ id: 1, device: "inverter", writable: true }] });
  });

  await t.test("a SunSpec input keeps its plain units and registers, and gets a built-in map", async () => {
    const { connect, driver } = await read("grid");
    const mode = { name: "mode", table: "holding", address: 5, type: "u16", mask: "0x00f0", choices: { 0: "off" } };
    const unit = { id: 2, device: "garage", sunspec: false, registers: [mode] };
    driver.settings.units.push(unit);
    await gateway.api("PUT", `${INPUTS}/grid`, { connect, driver });
    await visit(page, "#/inputs/grid/edit");
    await enter({ "Register map": "Eastron SDM630" });
    await click("Edit mode");
    await enter({ Address: "6" }, inDialog);
    await confirm("Apply");
    unit.map = "sdm630";
    mode.address = 6;
    assert.deepEqual((await save("Save", "grid")).driver, driver);
  });

  await t.test("an uploaded driver gets settings, and the workbench replaces it and rolls back", async () => {
    const port = await listen(t, (socket) => socket.on("data", () => socket.write("13\n")).write("12\n"));
    await gateway.api("POST", "/tidegate/v1/plugins?name=scale", SCRIPT, { "Content-Type": "text/javascript" });
    await start("dock", "connect", { Host: "127.0.0.1", Port: port, Driver: "scale v1" });
    for (const [Setting, Value] of [["device", "scale"], ["tare", "5"], ["pin", '"12"']]) {
      await click("Add a setting");
      await enter({ Setting, Value });
    }
    assert.doesNotMatch(await page.evaluate(() => JSON.stringify({ ...sessionStorage })), /tare/);
    const driver = { plugin: "scale", version: 1, settings: { device: "scale", tare: 5, pin: "12" } };
    assert.deepEqual((await save("Create input", "dock")).driver, driver);
    await valueBecomes("scale", "weight", 12);
    await visit(page, "#/workbench?input=dock");
    await see("weight", page.locator(".workbench-samples"));
    await page.locator("[name=choice]").selectOption("+driver");
    await click("Deploy");
    await valueBecomes("sensor", "reading", 13);
    await click("Roll back");
    await see("Deployed scale v1");
    assert.deepEqual((await read("dock")).driver, driver);
  });

  await t.test("a private URL is allowed from the form, and an edit keeps its secrets", async () => {
    const endpoint = await startEndpoint(t);
    endpoint.answer = '{"power":42}';
    await start("plug", "poll", { URL: `${endpoint.url}/{token}` });
    await page.getByText("Login, headers and TLS").click();
    await enter({ Token: "hidden-token", Headers: "X-Key: hidden-key" });
    assert.doesNotMatch(await page.evaluate(() => JSON.stringify({ ...sessionStorage })), /hidden-/);
    await click("Create input");
    await save("Allow it and save", "plug");
    await valueBecomes("plug", "power", 42);
    await visit(page, "#/inputs/plug/edit");
    await enter({ "Seconds between requests": "1" });
    await checkPage(page, "input-poll-form");
    assert.match((await save("Save", "plug")).poll.headerNames.join(), /^x-key$/i);
    endpoint.answer = '{"power":43}';
    await valueBecomes("plug", "power", 43);
    assert.equal(endpoint.paths.at(-1), "/hidden-token");
  });

  await t.test("the box needs only a name", async () => {
    await start("box", "host");
    await save("Create input", "box");
    await follow("Edit");
    await enter({ "Seconds between readings": "30" });
    assert.deepEqual((await save("Save", "box")).host, { seconds: 30 });
  });

  await t.test("the other pages show these inputs", async () => {
    for (const [address, text] of [
      ["#/", "meter"],
      ["#/system", "HTTP polling"],
      ["#/plugins/modbus", "cellar"],
      ["#/workbench", "scale v1"],
      ["#/workbench?plugin=modbus", "-461"],
      ["#/trace?input=dock", "The driver “scale”"],
      ["#/inputs", "This box"],
    ]) {
      await visit(page, address);
      await see(text, page.getByRole("main"));
    }
    await see("Has problems", row("cellar"));
    await checkPage(page, "inputs-equipment");
  });

  await t.test("only an operator is offered equipment and the box", async (t) => {
    await gateway.addUser("fitter", ["TIDEGATE_INPUT_ADMIN"]);
    const other = await openConsole(t, gateway, { user: "fitter", address: "#/inputs/cellar" });
    await see("Last frames", other);
    assert.equal(await other.getByText(/^(Test read|Edit)/).count(), 0);
    await visit(other, "#/inputs/cellar/edit");
    await see("This page needs ROLE_TIDEGATE_OPERATOR", other);
    await visit(other, "#/inputs?new=true");
    assert.doesNotMatch(await other.getByLabel("Read from").textContent(), /Equipment|This box/);
  });
});
