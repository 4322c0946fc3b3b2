// Editing and trying rules. automation.test.js runs rules on devices.

import assert from "node:assert/strict";
import { test } from "node:test";

import { AWKWARD_TEXT, actionsOn, checkPage, openConsole, startGateway, visit } from "./harness.js";

const STEP_MS = 20 * 60_000;
const STEPS_PER_DAY = 72;
const DAILY_PEAKS = [28, 33, 35, 29, 26, 32, 34];

/** What the gateway adds to a rule that reads the temperature. */
const UNITS = { "inside/temperature": "°C" };

const VENTILATE = {
  values: { t: "inside/temperature" },
  when: "t > 30",
  for: "2m",
  until: "t < 27",
  then: [{ set: "fan/POWER", to: true }, { alarm: "Too hot: {t} °C" }],
  else: [{ set: "fan/POWER", to: false }],
};

const UNUSUAL = {
  values: { a: { device: AWKWARD_TEXT, value: "km/h", maxAge: "1h", rate: "5m" }, b: "door/state" },
  when: "Math.abs(a) > 3\n  && hour > 6",
  until: 'b == "on"',
  maxLate: "10s",
  minOn: "1m",
  then: [
    { set: "valve/mode", to: "1", timeout: "5s" },
    { set: "valve/level", compute: "a * 2 + 1", after: "1m" },
    { publish: "log", payload: "two\nlines" },
    { event: AWKWARD_TEXT, device: "inside" },
  ],
};

async function storeWeek(gateway) {
  const device = { name: "inside", c8y_IsDevice: {}, externalIds: [{ type: "c8y_Serial", externalId: "inside" }] };
  const { id } = await gateway.api("POST", "/inventory/managedObjects", device);
  const length = DAILY_PEAKS.length * STEPS_PER_DAY;
  const measurements = Array.from({ length }, (_, step) => {
    const rise = (DAILY_PEAKS[Math.floor(step / STEPS_PER_DAY)] - 21) * Math.sin(Math.PI * step / STEPS_PER_DAY) ** 2;
    const temperature = { value: Number((21 + rise).toFixed(1)), unit: "°C" };
    const time = new Date(Date.now() - (length - step) * STEP_MS);
    return { source: { id }, type: "t", time, temperature: { temperature } };
  });
  await gateway.api("POST", "/measurement/measurements", { measurements });
}

test("rules", async (t) => {
  const gateway = await startGateway(t);
  await storeWeek(gateway);
  const put = (name, rule) => gateway.api("PUT", `/tidegate/v1/rules/${name}`, rule);
  const stored = async (name) =>
    Object.fromEntries(Object.entries(await gateway.api("GET", `/tidegate/v1/rules/${name}`))
      .filter(([key]) => !["name", "self", "status"].includes(key)));
  const page = await openConsole(t, gateway, { address: "#/rules" });
  const { click, confirm, follow, label, row, see, seePage, seeRows } = actionsOn(page);
  const markCount = async () =>
    (await page.locator(".chart-mark.warning").first().getAttribute("d")).match(/M/g).length;

  await t.test("the time zone and the location are set", async () => {
    await see("No rules yet");
    await click("Time zone and location");
    await label("Time zone").selectOption("Europe/London");
    await label("Latitude").fill("51.48");
    await label("Longitude").fill("0");
    await confirm("Save");
    await see("Location: 51.48, 0.");
    const settings = await gateway.api("GET", "/tidegate/v1/site/settings");
    assert.deepEqual(settings, { timeZone: "Europe/London", latitude: 51.48, longitude: 0 });
  });

  await t.test("a stored rule is tried on history, and an unsaved one on a CSV file", async () => {
    await put("ventilate", VENTILATE);
    await visit(page, "#/rules/ventilate");
    await click("Try");
    await see("The rule would have fired");
    assert.equal(await markCount(), DAILY_PEAKS.filter((peak) => peak > 30).length);

    await follow("Edit");
    await label("Second value").first().fill("40");
    await label("Try it on").selectOption("A CSV file");
    async function tryOn(csv) {
      await label("CSV file").setInputFiles({ name: "day.csv", mimeType: "text/csv", buffer: Buffer.from(csv) });
      await click("Try");
    }
    await tryOn("time,t\nnoon,35");
    await see("line 2", page.getByRole("alert"));
    const rows = [35, 41, 20].map((value, hour) => `01/07/2026 1${hour}:00;${value}`);
    await tryOn(Buffer.from(["Zeit;Küche", ...rows].join("\n"), "latin1"));
    await see("Line 1 of day.csv is not UTF-8", page.getByRole("alert"));
    await label("Encoding").selectOption("windows-1252");
    await click("Try");
    await see("'Küche=t'", page.getByRole("alert"));
    await page.getByText("File format").click();
    await label("Map").fill("Küche=t");
    await label("Date order").selectOption("dmy");
    await click("Try");
    await row("Alarm: Too hot: 41 °C").waitFor();
    assert.equal(await markCount(), 1);
    await checkPage(page, "rule-form");
    assert.deepEqual(await stored("ventilate"), { ...VENTILATE, units: UNITS });
  });

  await t.test("edits survive a reload and a refusal, and do not overwrite a change made elsewhere", async () => {
    await label("For at least").fill("soon");
    await click("Save");
    await see("duration", page.getByRole("alert"));
    await page.reload();
    assert.equal(await label("Second value").first().inputValue(), "40");
    await put("ventilate", { ...VENTILATE, for: "5m" });
    await click("Save");
    await see("changed elsewhere");
    await follow("Cancel");
    await seePage("ventilate");
  });

  await t.test("the form keeps what it has no control for", async () => {
    await put("unusual", UNUSUAL);
    await visit(page, "#/rules/unusual/edit");
    await label("Trigger").selectOption("An interval");
    await label("Every").fill("1h");
    await label("Trigger").selectOption("A condition holds");
    await label("Delay").first().fill("3s");
    assert.equal(await label("Second value").inputValue(), '"on"');
    await label("Per").fill("6m");
    await click("Add a value");
    await see("temperature", page.getByRole("dialog"));
    await checkPage(page, "rule-picker");
    await label("Or enter its name").fill("2nd floor/co2");
    await confirm("Use this name");
    await click("Save");
    await seePage("unusual");
    const expected = structuredClone(UNUSUAL);
    expected.then[0].after = "3s";
    expected.values.a.rate = "6m";
    expected.values.v2nd_floor_co2 = "2nd floor/co2";
    assert.deepEqual(await stored("unusual"), expected);
    await see("Waiting for door/state", row("Unknown"));
    await see("2nd floor", page.locator(".notice.warning"));
    await checkPage(page, "rule-unknown");

    await page.getByRole("switch", { name: "Enable unusual" }).click();
    await see("The rule does not run.");
    assert.deepEqual(await stored("unusual"), { ...expected, enabled: false });
    await click("Delete");
    await confirm("Delete");
    await seePage("Rules");
    await seeRows(1);
    await label("Search rules").fill("cellar");
    await see("No rule matches");
  });

  await t.test("the form says what is safe, and warns before the rule is saved", async () => {
    const lamp = { set: "lamp/level", to: 80, refresh: "30s" };
    const rule = { values: VENTILATE.values, when: "t > 30", then: [lamp], else: [{ set: "lamp/level", to: 10 }] };
    await put("dim", rule);
    await visit(page, "#/rules/dim/edit");
    await see("has no safe state; choose a safe branch, or “None is safer”.", page.locator(".notice.warning"));
    await label("Safe branch").selectOption("None is safer");
    await page.getByText("has no safe state").waitFor({ state: "detached" });
    await label("Safe branch").selectOption("When it clears");
    await label("Enforce").first().selectOption("Yes");
    await see("Set lamp/level to 10", page.locator(".facts"));
    assert.equal(await page.getByText("has no safe state").count(), 0);
    await checkPage(page, "rule-safety");
    await click("Save");
    await seePage("dim");
    await see("Set lamp/level to 80, enforced, refreshed every 30s");
    await see("Declared. The safe branch is “else”.");
    assert.deepEqual(await stored("dim"), { ...rule, units: UNITS, safe: "else", then: [{ ...lamp, enforce: true }] });
  });

  await t.test("a rule with a plugin is entered as JSON, and listed on the plugin's page", async () => {
    await visit(page, "#/plugins");
    await click("Upload a plugin");
    const buffer = Buffer.from("export function decide() { return {}; }");
    await label("File").setInputFiles({ name: "idle.js", mimeType: "text/javascript", buffer });
    await label("Kind").selectOption("rule");
    await confirm("Upload");
    await seePage("idle");

    await visit(page, "#/rules?new=true");
    await label("Name").fill("ventilate");
    await click("Edit as JSON");
    const rule = { values: VENTILATE.values, plugin: { plugin: "idle" }, actions: { note: { event: "Noted" } } };
    await label("Rule").fill(JSON.stringify(rule));
    await confirm("Apply to the form");
    await click("Create rule");
    await see("The rule ventilate already exists.");
    await label("Name").fill("scripted");
    await click("Create rule");
    await seePage("scripted");
    await follow("idle");
    await see("1 rule");
    await see("Rule", row("scripted"));
  });
});
