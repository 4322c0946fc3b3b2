// Chooses an input's driver, and edits its settings.

import { fill, h } from "../../lib/dom.js";
import { boundFields, focusLast, formModel, onEdit } from "../../lib/form-model.js";
import { field, fields, folded, passwordInput, select } from "../../lib/form.js";
import { BUILT_IN_DESCRIPTIONS, choicesOf, describeUse } from "../../lib/plugins.js";
import { button, card, muted, row } from "../../lib/ui.js";
import { ORDER, mapList, registerList } from "./registers.js";

/** @import { Child } from "../../lib/dom.js" */
/** @import { FieldSpec, FormModel } from "../../lib/form-model.js" */
/** @import { PluginUse } from "../../lib/plugins.js" */
/** @typedef {Record<string, FieldSpec>} FieldSpecs */

/** @type {FieldSpec} */
const SECONDS = { label: "Seconds between polls", type: "number", example: "Default" };
/** @type {FieldSpec} */
const FRAMING = { label: "Framing", type: [["", "As usual for the connection"], ["rtu", "RTU, also over TCP"]] };

/** @type {FieldSpecs} */
const UNIT = {
  id: { label: "Unit ID", type: "number", required: true },
  device: { label: "Device name", required: true, example: "meter" },
};

/** @type {FieldSpecs} */
const SUNSPEC_UNIT = {
  sunspec: { label: "Has SunSpec", type: "boolean", example: "Default: yes", hint: "No, for a plain Modbus unit." },
  writable: { label: "Allow control", type: "boolean", example: "Default: no" },
};

const BUILT_IN_MAPS = { sdm120: "Eastron SDM120", sdm230: "Eastron SDM230", sdm630: "Eastron SDM630" };

/** @type {FieldSpecs} */
const CONNECTION = {
  timeoutMs: { label: "Timeout in ms", type: "number", example: "1000" },
  pauseMs: { label: "Delay between requests in ms", type: "number", example: "0" },
  connectDelayMs: { label: "Delay after connecting in ms", type: "number", example: "0" },
  echo: { label: "The adapter echoes requests", type: "boolean", example: "Default: no" },
};

/** @type {FieldSpecs} */
const REQUESTS = {
  maxRegisters: { label: "Registers per request", type: "number", example: "Default" },
  writeSeconds: { label: "Seconds between writes", type: "number", example: "Default" },
  writeMultiple: { label: "Write with function 15 or 16", type: "boolean" },
};

/** @type {FieldSpecs} For all units, or for one. */
const MODBUS_REQUESTS = {
  order: ORDER,
  maxGap: { label: "Largest gap to read across", type: "number", example: "Default" },
  maxBits: { label: "Bits per request", type: "number", example: "Default" },
  ...REQUESTS,
};

/** @type {FieldSpecs} */
const P1 = {
  device: { label: "Device name", example: "meter" },
  seconds: { label: "Seconds between stored telegrams", type: "number", example: "0" },
  checksum: { label: "Require a checksum", type: "boolean", example: "Default: yes", hint: "DSMR 2 and 3 have none." },
  timeoutSeconds: { label: "Offline after seconds", type: "number", example: "30" },
};

/** @type {FieldSpecs} */
const OPCUA = {
  device: { label: "Device name", required: true, example: "press", hint: "Give each server its own." },
  seconds: { label: "Seconds between samples", type: "number", example: "1" },
  security: { label: "Security", type: [
    ["", "Best available"], "Aes256_Sha256_RsaPss", "Aes128_Sha256_RsaOaep", "Basic256Sha256",
    ["none", "None: not encrypted"],
  ] },
};

/** @type {FieldSpecs} */
const OWN_SETTING = {
  name: { label: "Setting", required: true },
  value: { label: "Value", type: "literal", required: true },
};

/**
 * One card for each unit.
 * @param {FormModel} model
 * @param {any} settings
 * @param {(unit: any) => Child} content
 */
function unitCards(model, settings, content) {
  /** @type {any[]} */
  const units = settings.units ?? [];
  const add = () => {
    const { id = 0, map } = units.at(-1) ?? {};
    model.change(() => (settings.units = [...units, { id: Number(id) + 1, map }]));
    focusLast(".inputs-unit");
  };
  const cards = units.map((unit, index) => {
    const remove = () => model.change(() => units.splice(index, 1));
    const actions = button("Remove the unit", remove, { small: true });
    return card({ title: "Unit", actions, class: "inputs-unit" }, content(unit));
  });
  return [...cards, row(button("Add a unit", add, { icon: "plus" }))];
}

/**
 * @param {FormModel} model
 * @param {any} settings
 * @param {FieldSpecs} more
 */
function busFields(model, settings, more) {
  return [
    fields(boundFields(model, settings, { seconds: SECONDS, framing: FRAMING })),
    folded("Timing and requests", fields(boundFields(model, settings, { ...CONNECTION, ...more }))),
  ];
}

/**
 * @param {FormModel} model
 * @param {any} settings
 * @param {any} unit
 */
function unitFields(model, settings, unit) {
  const ownMaps = Object.fromEntries(Object.keys(settings.maps ?? {}).map((name) => [name, name]));
  /** @type {FieldSpec} */
  const map = { label: "Register map", type: [["", "None"], ...Object.entries({ ...BUILT_IN_MAPS, ...ownMaps })] };
  return fields(boundFields(model, unit, { ...UNIT, map }));
}

/**
 * @param {FormModel} model
 * @param {any} settings
 * @param {any} unit
 */
function modbusUnit(model, settings, unit) {
  return [
    unitFields(model, settings, unit),
    !unit.map && !unit.registers?.length && muted("You can also save now, and find the registers with a test read."),
    registerList(model, unit),
    folded("Settings for this unit", fields(boundFields(model, unit, { seconds: SECONDS, ...MODBUS_REQUESTS }))),
  ];
}

/**
 * @param {FormModel} model
 * @param {any} settings
 */
function opcuaFields(model, settings) {
  // The password is not bound to the model, which is part of the draft.
  const password = field("Password", passwordInput("driverPassword"),
    settings.password && "Leave it blank to keep the current one, unless you change the address or the security.");
  return [
    fields(boundFields(model, settings, OPCUA)),
    fields(boundFields(model, settings, { user: { label: "User", example: "Anonymous" } }), password),
    muted("After saving, approve the server's certificate and choose its nodes on the input's page."),
  ];
}

/**
 * @typedef {object} SettingsForm
 * @property {object} initial
 * @property {(model: FormModel, settings: any) => Child} controls
 * @property {(model: FormModel, settings: any, unit: any) => Child} [unit]
 */

/** @type {Record<string, SettingsForm>} */
const BUILT_IN = {
  modbus: {
    initial: { units: [{ id: 1 }] },
    controls: (model, settings) => [busFields(model, settings, MODBUS_REQUESTS), mapList(model, settings)],
    unit: modbusUnit,
  },
  sunspec: {
    initial: { units: [{ id: 1, device: "inverter" }] },
    controls: (model, settings) =>
      [busFields(model, settings, REQUESTS), mapList(model, settings, (unit) => unit.sunspec === false)],
    unit: (model, settings, unit) => [
      unitFields(model, settings, unit),
      fields(boundFields(model, unit, SUNSPEC_UNIT)),
      ...registerList(model, unit),
    ],
  },
  opcua: { initial: {}, controls: opcuaFields },
  p1: { initial: {}, controls: (model, settings) => fields(boundFields(model, settings, P1)) },
};

/** @type {SettingsForm} For any other driver. It edits the settings as a list of names and values. */
const GENERIC = {
  initial: [],
  controls(model, /** @type {any[]} */ entries) {
    const add = () => {
      model.change(() => entries.push({}));
      focusLast(".plugin-list li");
    };
    const remove = (/** @type {number} */ index) => model.change(() => entries.splice(index, 1));
    return [
      h("ul", { class: "plain stack plugin-list" }, entries.map((entry, index) => h("li", { class: "row" },
        boundFields(model, entry, OWN_SETTING),
        button("Remove", () => remove(index), { label: `Remove setting ${index + 1}` })))),
      row(button("Add a setting", add, { icon: "plus", small: true })),
    ];
  },
};

/** @param {PluginUse} use */
function formOf({ plugin, version }) {
  return (!version && BUILT_IN[plugin]) || GENERIC;
}

/** @param {PluginUse} use */
function editableSettings(use) {
  const settings = use.settings ?? {};
  return formOf(use) === GENERIC ? Object.entries(settings).map(([name, value]) => ({ name, value })) : settings;
}

/**
 * The versions of an uploaded driver share their settings.
 * @param {PluginUse} use
 */
function settingsKey({ plugin, version }) {
  return version ? `uploaded ${plugin}` : plugin;
}

/**
 * @param {any[]} plugins
 * @param {PluginUse} [current]
 */
export function driverEditor(plugins, current = { plugin: "modbus", settings: BUILT_IN.modbus.initial }) {
  /** @type {PluginUse[]} */
  const uses = choicesOf(plugins, ["driver"]).flatMap(({ name: plugin, builtIn, versions }) =>
    (builtIn ? { plugin } : versions.map((/** @type {any} */ { version }) => ({ plugin, version })).reverse()));
  const body = h("div", { class: "stack" });
  // Each driver keeps its settings while the user looks at another one.
  const model = formModel("driver", {
    use: { plugin: current.plugin, version: current.version },
    settings: { [settingsKey(current)]: editableSettings(current) },
  }, show);
  const chosen = () => ({ ...model.value.use, settings: model.value.settings[settingsKey(model.value.use)] });

  /** @param {string} text */
  function choose(text) {
    const use = uses.find((use) => describeUse(use) === text) ?? current;
    model.value.use = use;
    model.value.settings[settingsKey(use)] ??= structuredClone(formOf(use).initial);
  }

  /** @param {string} link The kind of connection that the user has just chosen. */
  function chooseForConnection(link) {
    const isOpcua = link === "opcua";
    const { plugin, version } = model.value.use;
    const suitsConnection = isOpcua === (plugin === "opcua");
    if (!version && !suitsConnection) model.change(() => choose(isOpcua ? "opcua" : "modbus"));
  }

  function show() {
    // Any setting in the generic form's list may be a secret, so it stays out of the draft.
    const hasGenericSettings = Object.values(model.value.settings).some(Array.isArray);
    model.control.toggleAttribute("data-secret", hasGenericSettings);
    const use = chosen();
    const { controls, unit } = formOf(use);
    const onChoice = onEdit((text) => model.change(() => choose(text)));
    const choice = select("", uses.map(describeUse), describeUse(use), onChoice);
    fill(body,
      card({ title: "Driver" },
        field("Driver", choice, !use.version && BUILT_IN_DESCRIPTIONS[use.plugin]),
        controls(model, use.settings)),
      unit && unitCards(model, use.settings, (item) => unit(model, use.settings, item)));
  }

  /**
   * @param {string} [password] If the driver's form has that field.
   * @returns {PluginUse}
   */
  function read(password) {
    const use = chosen();
    if (password !== undefined) {
      // The gateway shows a placeholder for a stored password, and keeps the password when it gets that back.
      const stored = use.settings.user && use.settings.password;
      use.settings = { ...use.settings, password: password || stored };
    }
    if (formOf(use) !== GENERIC) return use;
    const settings = Object.fromEntries(use.settings.map((/** @type {any} */ { name, value }) => [name, value]));
    if (Object.keys(settings).length < use.settings.length) throw new Error("Two settings have the same name.");
    return { ...use, settings };
  }

  show();
  return { element: h("fieldset", null, model.control, body), sync: model.sync, chooseForConnection, read };
}
