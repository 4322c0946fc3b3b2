// Edits a plugin's settings: the common ones of built-in plugins in a form, and all of them as JSON.

import { h } from "../../lib/dom.js";
import { checkbox, field, input, textArea } from "../../lib/form.js";
import { parseExactly, parseJsonField } from "../../lib/json.js";
import { UNITS_HINT, formatUnits, parseUnits } from "../../lib/unit-list.js";

/** @typedef {"text" | "number" | "list" | "units" | "checkbox"} SettingType */
/** @typedef {[name: string, label: string, type: SettingType, hint?: string]} Setting */

/** @type {Setting} */
const DEVICE = ["device", "Device", "text", "{1} is the filter's first wildcard. Also {user}, {topic} or {/id}."];
/** @type {Setting} */
const VALUE = ["value", "Value", "text", "A JSON pointer into the message."];
/** @type {Setting} */
const UNIT = ["unit", "Unit", "text", "Of these numbers. Blank uses the first unit that each device sends."];

/** @type {Record<string, Setting[]>} */
const FORMS = {
  json: [
    ["family", "Family", "text", "tasmota, shelly, zigbee2mqtt, esphome or victron. Blank for other payloads."],
    DEVICE,
    ["root", "Part of the payload", "text", "A JSON pointer, such as /params. Blank reads every value."],
    ["time", "Time", "text", "Such as /Time. Blank uses the time of arrival."],
    ["timeZone", "Time zone", "text", "For times without one. Blank uses the site's."],
    ["timeFormat", "Time format", "text", "For ambiguous dates, such as %d/%m/%Y %H:%M:%S."],
    ["exclude", "Exclude", "list", "Names of values or topics to leave out, such as ip_address, uptime."],
    ["units", "Units", "units", UNITS_HINT],
    ["booleans", "Read on and off as 1 and 0", "checkbox"],
    ["numericStrings", "Also read quoted numbers that may be ids", "checkbox"],
  ],
  senml: [DEVICE],
  threshold: [
    VALUE, ["above", "Above", "number"], ["below", "Or below", "number"], ["hysteresis", "Hysteresis", "number"], UNIT,
  ],
  deadband: [VALUE, ["band", "Smallest change", "number"], UNIT],
  "rate-limit": [["seconds", "Seconds between messages", "number"]],
  sampling: [["every", "Pass one in", "number"]],
  "unit-conversion": [
    ["series", "Series", "text", VALUE[3]], ["unit", "New unit", "text"],
    ["factor", "Factor", "number"], ["offset", "Offset", "number"],
  ],
  window: [["seconds", "Window in seconds", "number"], ["graceSeconds", "Grace period in seconds", "number"]],
};

/**
 * @param {string} name
 * @param {any} settings
 */
function isOnByDefault(name, settings) {
  return name === "booleans" && Boolean(settings?.family);
}

/** @param {unknown} settings */
export function formatSettings(settings) {
  return JSON.stringify(settings ?? {}, null, 2);
}

/** @param {string} text */
export function parseSettings(text) {
  return parseJsonField('"Settings"', text) ?? {};
}

/**
 * @param {string | undefined} builtIn The plugin's name, if it is built in.
 * @param {string} text The settings as JSON.
 * @param {(text: string) => void} onEdit
 */
export function settingsEditor(builtIn, text, onEdit) {
  const area = textArea("settings", text, { rows: 6, "aria-label": "Settings as JSON" });
  const fieldset = h("fieldset", { class: "fields" });
  const settings = (builtIn && FORMS[builtIn]) || [];

  function showForm() {
    /** @type {any} */
    let values = null;
    try {
      values = parseSettings(area.value);
    } catch {
      // The preview reports it.
    }
    // The form would overwrite JSON that the user has not finished.
    fieldset.disabled = values?.constructor !== Object;
    if (fieldset.disabled && fieldset.firstChild) return;
    fieldset.replaceChildren(...settings.map(([name, label, type, hint]) => {
      const oninput = (/** @type {{target: HTMLInputElement}} */ { target: { value, checked } }) => {
        const isNumber = type === "number" && /^-?(0|[1-9]\d*)(\.\d+)?$/.test(value);
        values[name] = isNumber ? parseExactly(value) : (type === "checkbox" ? checked : value) || undefined;
        if (isOnByDefault(name, values) && !checked) values[name] = false;
        if (type === "list") values[name] = value.match(/[^\s,]+/g) ?? undefined;
        if (type === "units") values[name] = parseUnits(value).units;
        onEdit((area.value = formatSettings(values)));
      };
      let value = values?.[name];
      if (type === "list" && Array.isArray(value)) value = value.join(", ");
      if (type === "units" && value?.constructor === Object) value = formatUnits(value);
      return type === "checkbox"
        ? checkbox(name, label, (value ?? isOnByDefault(name, values)) === true, { oninput })
        : field(label, input(name, typeof value === "string" ? value : JSON.stringify(value), { oninput }), hint);
    }));
  }

  area.addEventListener("input", () => {
    showForm();
    onEdit(area.value);
  });
  showForm();
  const hasForm = settings.length > 0;
  return [
    hasForm && fieldset,
    h("details", { open: !hasForm && text !== "{}" },
      h("summary", null, hasForm ? "All settings as JSON" : "Settings"), h("div", { class: "field" }, area)),
  ];
}
