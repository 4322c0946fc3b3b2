// The form for the settings of a device and its values.

import { get, path, request } from "../../lib/api.js";
import { h, isolate } from "../../lib/dom.js";
import { checkbox, field, fields, form, input, select } from "../../lib/form.js";
import { card, disclosure, muted, toast } from "../../lib/ui.js";
import { orderedValues } from "../../lib/values.js";
import { warningNotice } from "../rules/status.js";

const SETTINGS = "/tidegate/v1/device-settings";
/** @type {[value: string, text: string][]} */
const CLASSES = [["gauge", "Gauge: rises and falls"], ["counter", "Counter: only rises"], ["state", "State"]];
const NUMBER = { type: "number", step: "any", max: false };

/** @type {any[]} The warnings from saving, which the reloaded page shows once. */
let savedWarnings = [];

/** @param {Record<string, unknown>} object */
function withoutBlanks(object) {
  return Object.fromEntries(Object.entries(object).filter(([, value]) => value !== "" && value !== false));
}

/**
 * The controls for one value. A placeholder shows what applies without a setting.
 * @param {number} index
 * @param {any} stored
 * @param {any} current What the device has announced or reported, under the stored settings.
 */
function valueFields(index, stored, current) {
  /** @type {(name: string, placeholder?: string) => HTMLInputElement} */
  const text = (name, placeholder) =>
    input(`${index}.${name}`, stored[name], { placeholder: !stored[name] && placeholder });
  const announcedClass = !stored.class && current.class;
  return h("div", { class: "stack" },
    fields(
      field("Label", text("label", current.label)),
      field("Class", select(`${index}.class`, [["", announcedClass ? `Announced: ${announcedClass}` : "Not set"],
        ...CLASSES], stored.class)),
      field("Unit", text("unit", current.unit), "Another unit converts the readings and their range.")),
    fields(
      field("Assumed unit", text("assumedUnit", stored.unit),
        "What readings without a unit are in. Enter it to correct a wrong unit, also in the history."),
      field("Ignored unit", text("ignoredUnit"), "A unit that readings have by mistake. They get the assumed one.")),
    fields(
      field("Minimum", input(`${index}.min`, stored.min, NUMBER), "Lower readings are left out."),
      field("Maximum", input(`${index}.max`, stored.max, NUMBER), "Higher readings are left out."),
      field("Stale after", text("maxAge", current.maxAgeSeconds && `${current.maxAgeSeconds}s`),
        "The time without a reading, such as 90s or 2h. If empty, the gateway learns it for a regular sensor.")),
    // The API, the command line and the site file set this; the form must not drop it.
    stored.fromInflux && field("From InfluxDB", text("fromInflux")),
    checkbox(`${index}.hidden`, "Hide on Home", stored.hidden));
}

/**
 * @param {Record<string, any>} entered
 * @param {number} index
 * @param {any} stored
 */
function enteredValue(entered, index, stored) {
  const text = (/** @type {string} */ name) => entered[`${index}.${name}`].trim();
  const bound = (/** @type {string} */ name) => text(name) && Number(text(name));
  return withoutBlanks({
    label: text("label"), class: text("class"), unit: text("unit"), min: bound("min"), max: bound("max"),
    maxAge: text("maxAge"), hidden: entered[`${index}.hidden`], fromInflux: entered[`${index}.fromInflux`],
    // The gateway keeps an assumed unit that is left out, so clearing the field writes its default.
    assumedUnit: text("assumedUnit") || (stored.assumedUnit ? text("unit") : ""), ignoredUnit: text("ignoredUnit"),
  });
}

/**
 * @param {string} name
 * @param {Record<string, unknown>} stored
 */
function valueSummary(name, stored) {
  const text = Object.entries(stored).map(([key, value]) => `${key} ${value}`).join(", ");
  return [isolate(name), " ", h("small", { class: "muted" }, text)];
}

/**
 * @param {import("../../lib/page.js").Page} page
 * @param {any} device A device of the devices API.
 */
export async function settingsCard(page, device) {
  const target = SETTINGS + path`/id:${device.objectId}`;
  const read = () => get(target, {}, page.signal).catch((error) => {
    if (error.status === 404) return {};
    throw error;
  });
  const opened = await read();
  /** @type {Map<string, any>} */
  const stored = new Map(Object.entries(opened.values ?? {}));
  const current = new Map(orderedValues(device).map((value) => [value.name, value]));
  const names = [...new Set([...current.keys(), ...Object.keys(device.descriptions ?? {}), ...stored.keys()])];

  /** @param {Record<string, any>} entered */
  async function submit(entered) {
    // A value that was never unfolded has no controls.
    const values = Object.fromEntries(names
      .map((name, index) => {
        const before = stored.get(name) ?? {};
        return [name, `${index}.label` in entered ? enteredValue(entered, index, before) : before];
      })
      .filter(([, value]) => Object.keys(value).length > 0));
    const own = withoutBlanks({ name: entered.name.trim(), area: entered.area.trim(), hidden: entered.hidden });
    if (Object.keys({ ...own, ...values }).length > 0) {
      const query = { convertRange: true };
      savedWarnings = (await request("PUT", target, { query, json: { ...own, values } })).warnings;
    } else if (opened.device) {
      await request("DELETE", target);
    }
    toast("The settings are saved.");
    await page.reload();
  }

  const warnings = warningNotice(savedWarnings);
  savedWarnings = [];
  return card({}, warnings, form({ submitText: "Save", submit, original: { opened, read } },
    muted("These settings win over what the device announces. They stay if the device is deleted."),
    fields(
      field("Name", input("name", opened.name, { placeholder: device.name }), "Its ID stays the same."),
      field("Area", input("area", opened.area, { placeholder: device.area }), "Where the device is, such as Cellar.")),
    checkbox("hidden", "Hide the device on Home", opened.hidden),
    names.length > 0 && h("h2", null, "Values"),
    names.map((name, index) => {
      const value = stored.get(name) ?? {};
      const element = disclosure(valueSummary(name, value), () =>
        valueFields(index, value, current.get(name) ?? device.descriptions?.[name] ?? {}));
      // The browser cannot point at an invalid control that is folded away.
      element.addEventListener("invalid", () => (element.open = true), true);
      return element;
    })));
}
