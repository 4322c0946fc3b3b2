// Edits the registers of the drivers `modbus` and `sunspec`, one by one or as CSV maps.

import { h } from "../../lib/dom.js";
import { boundFields } from "../../lib/form-model.js";
import { encodingSelect, field, fields, folded, formDialog, input, spreadsheetText } from "../../lib/form.js";
import { MIB } from "../../lib/format.js";
import { table } from "../../lib/table.js";
import { button, download, row, showError } from "../../lib/ui.js";

/** @import { Child } from "../../lib/dom.js" */
/** @import { FieldSpec, FormModel } from "../../lib/form-model.js" */

/** A larger file cannot fit into a driver's settings, even if it is UTF-16. */
const MAX_MAP_BYTES = MIB;
const TYPES = ["u16", "i16", "u32", "i32", "f32", "u64", "i64", "f64", "u8", "i8", "bool", "string", "raw"];

/** @type {[string, string][]} */
export const ORDERS = [
  ["abcd", "abcd: big-endian"],
  ["cdab", "cdab: words swapped"],
  ["badc", "badc: bytes swapped"],
  ["dcba", "dcba: little-endian"],
];

/** @type {FieldSpec} */
export const ORDER = { label: "Byte order", type: [["", "Default"], ...ORDERS] };

/** @type {Record<string, FieldSpec>} */
export const LOCATION = {
  table: { label: "Table", type: [
    ["holding", "Holding registers (4x)"],
    ["input", "Input registers (3x)"],
    ["coil", "Coils (0x)"],
    ["discrete", "Discrete inputs (1x)"],
  ] },
  address: { label: "Address", type: "literal", required: true, example: "52 or 0x34", hint: "It counts from 0." },
};

/** @type {Record<string, FieldSpec>} */
export const WRITE_FIELDS = {
  writable: { label: "Can be set", type: "boolean", example: "Default: no" },
  min: { label: "Lowest value to set", type: "number" },
  max: { label: "Highest value to set", type: "number" },
  absolute: { label: "Safe to write again", type: "boolean", example: "Default: no" },
};
const { writable, ...WRITE_LIMITS } = WRITE_FIELDS;

/** @type {Record<string, FieldSpec>} */
const MAIN_FIELDS = {
  name: { label: "Name", required: true, example: "power" },
  unit: { label: "Unit of measure", example: "W" },
  ...LOCATION,
  type: { label: "Type", type: [["", "None: a coil or discrete input"], ...TYPES] },
  order: ORDER,
  scale: { label: "Multiply by", type: "number", example: "1" },
  writable,
};

/** @type {Record<string, FieldSpec>} */
const MORE_FIELDS = {
  class: { label: "Kind of value", type: [["", "Default"], "gauge", "counter", "state"] },
  ...WRITE_LIMITS,
  writeOnly: { label: "Cannot be read", type: "boolean", example: "Default: no" },
  selfClearing: { label: "Resets itself", type: "boolean", example: "Default: no" },
  block: { label: "Registers to write together", example: "4487..4492" },
  choices: { label: "Names for codes", type: "literal", example: "0=off|1=eco" },
  mask: { label: "Bit mask", type: "literal", example: "0x00f0" },
  highAddress: { label: "Address of the high word", type: "literal" },
  validMin: { label: "Lowest valid reading", type: "number" },
  validMax: { label: "Highest valid reading", type: "number" },
  offset: { label: "Add after multiplying", type: "number", example: "0" },
  scaleRegister: { label: "Scale factor register", type: "literal" },
  missing: { label: "Raw value for no reading", type: "literal", example: "0xffff" },
  bit: { label: "Bit of a bool", type: "number", example: "0 to 15" },
  byte: { label: "Byte of a u8 or i8", type: [["", "Default"], "high", "low"] },
  length: { label: "Length in registers (string or raw)", type: "number" },
};

/**
 * @param {any} initial A new register has no name.
 * @param {(register: any, values: Record<string, string>) => unknown} save Also gets the values of `extraField`.
 * @param {Child} [extraField]
 */
export function openRegister(initial, save, extraField) {
  const register = { ...initial };
  formDialog(initial.name ? "Edit the register" : "Add a register", {
    submitText: initial.name ? "Apply" : "Add",
    async submit(values, close) {
      await save(register, values);
      close();
    },
  },
  fields(boundFields(null, register, MAIN_FIELDS)),
  extraField,
  folded("More settings", fields(boundFields(null, register, MORE_FIELDS))));
}

/**
 * The registers that a unit has besides those of its map.
 * @param {FormModel} model
 * @param {any} unit
 */
export function registerList(model, unit) {
  /** @type {any[]} */
  const registers = unit.registers ?? [];
  const add = () => {
    const { table = "holding", type, order } = registers.at(-1) ?? { type: "u16" };
    openRegister({ table, type, order }, (added) => model.change(() => (unit.registers = [...registers, added])));
  };

  /** @param {any} register */
  function actions(register) {
    const edit = () => openRegister(register, (edited) => model.change(() => Object.assign(register, edited)));
    const remove = () => model.change(() => registers.splice(registers.indexOf(register), 1));
    return [
      button("Edit", edit, { small: true, label: `Edit ${register.name}` }),
      button("Remove", remove, { small: true, label: `Remove ${register.name}` }),
    ];
  }

  return [
    registers.length > 0 && table([
      { title: "Value", cell: ({ name, unit }) => [h("strong", null, name), unit && ` in ${unit}`] },
      { title: "Register", cell: ({ table, address }) => [table, " ", address] },
      { title: "Type", cell: ({ type, order, scale, writable }) =>
        [type, order, scale && `× ${scale}`, writable && "can be set"].filter(Boolean).join(", ") },
      { title: "Actions", kind: "actions", cell: actions },
    ], registers),
    row(button("Add a register", add, { icon: "plus", small: true })),
  ];
}

/**
 * @param {File} file
 * @param {string} encoding
 */
async function readCsv(file, encoding) {
  if (file.size > MAX_MAP_BYTES) throw new Error(`${file.name} is too large for a register map.`);
  return spreadsheetText(file, encoding);
}

/**
 * @param {FormModel} model
 * @param {any} settings
 * @param {(unit: any) => boolean} [needsRegisters] Such a unit gets a new map, if it has no registers yet.
 */
export function mapList(model, settings, needsRegisters = () => true) {
  const encoding = encodingSelect();

  /** @param {File} file */
  async function add(file) {
    const name = file.name.replace(/\.\w+$/, "");
    const text = await readCsv(file, encoding.value);
    model.change(() => {
      settings.maps = { ...settings.maps, [name]: text };
      for (const unit of settings.units ?? []) {
        if (needsRegisters(unit) && !unit.registers?.length) unit.map ??= name;
      }
    });
  }

  const remove = (/** @type {string} */ name) => model.change(() => {
    delete settings.maps[name];
    for (const unit of settings.units ?? []) {
      if (unit.map === name) delete unit.map;
    }
  });
  const file = input("", null, { name: null, type: "file", accept: ".csv,.tsv,.txt" });
  // A file that was refused stays selected, so choosing its encoding reads it again.
  for (const control of [file, encoding]) {
    control.addEventListener("change", () => file.files?.[0] && add(file.files[0]).catch(showError));
  }
  return [
    field("CSV register map", file,
      "Optional. It has the columns name, table, address, type and unit. A file replaces the map of the same name."),
    field("Encoding", encoding, "Of the next file that you choose."),
    ...Object.entries(settings.maps ?? {}).map(([name, map]) => row(
      h("strong", null, name),
      // Without the byte order mark, Excel does not recognize UTF-8.
      typeof map === "string" && button("Download", () => download(`${name}.csv`, map.replace(/^\ufeff?/, "\ufeff")),
        { small: true, label: `Download the map ${name}` }),
      button("Remove", () => remove(name), { small: true, label: `Remove the map ${name}` }))),
  ];
}
