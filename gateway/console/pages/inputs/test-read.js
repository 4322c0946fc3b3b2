// Reads a Modbus register in every type and byte order, and adds the reading that the user picks to the input.

import { request } from "../../lib/api.js";
import { fill, h, isolate } from "../../lib/dom.js";
import { boundFields } from "../../lib/form-model.js";
import { field, fields, form, input } from "../../lib/form.js";
import { withExponent } from "../../lib/format.js";
import { table } from "../../lib/table.js";
import { button, card, code, muted, toast } from "../../lib/ui.js";
import { builtInDriver, changeDriverSettings } from "./change.js";
import { LOCATION, ORDERS, openRegister } from "./registers.js";

/**
 * @typedef {{type: string, order: string, byte?: string, length?: number, value: string | null}} Reading
 * @typedef {{unit: number, table: string, address: number, registers: number[], values: Reading[]}} Answer
 */

const FLOAT_DIGITS = 7;
const DRIVERS = ["modbus", "sunspec"];

/**
 * @param {string} target The input's path.
 * @param {number} id
 * @param {string} device
 * @param {object} register
 */
function addRegister(target, id, device, register) {
  return changeDriverSettings(target, DRIVERS, (settings, driver) => {
    /** @type {any[]} */
    const units = settings.units ?? [];
    const unit = units.find((unit) => Number(unit.id) === id && unit.device === device);
    if (unit) unit.registers = [...unit.registers ?? [], register];
    else units.push({ id, device, registers: [register], ...(driver === "sunspec" && { sunspec: false }) });
    settings.units = units;
  });
}

/**
 * @param {string} target
 * @param {Answer} answer
 * @param {Reading} reading
 */
async function offerRegister(target, { unit: id, table, address }, { type, order, byte, length }) {
  /** @type {any[]} */
  const units = (await request("GET", target)).driver.settings?.units ?? [];
  const device = input("device", units.find((unit) => Number(unit.id) === id)?.device, { required: true });
  openRegister({ table, address, type, order, byte, length }, async (register, { device }) => {
    await addRegister(target, id, device, register);
    toast(["Added ", isolate(register.name), " to ", isolate(device), "."]);
  }, field("Device name", device));
}

/**
 * @param {string} target
 * @param {Answer} answer
 */
function readingTable(target, answer) {
  const typeOf = (/** @type {Reading} */ { type, byte }) => (byte ? `${type}, ${byte} byte` : type);

  /**
   * @param {string} type
   * @param {string} order
   */
  function cell(type, order) {
    const reading = answer.values.find((reading) => typeOf(reading) === type && reading.order === order);
    if (!reading) return null;
    const rounded = type.startsWith("f") && withExponent(Number(reading.value), FLOAT_DIGITS);
    const text = rounded || reading.value?.replace(/\p{Cc}/gu, "\ufffd").trim() || "no value";
    const label = `${text}: add as ${type}, ${order}`;
    return button(text, () => offerRegister(target, answer, reading), { small: true, label });
  }

  const orders = ORDERS.filter(([order]) => answer.values.some((reading) => reading.order === order));
  return table([
    { title: "Type", cell: (type) => h("strong", null, type) },
    ...orders.map(([order, title]) => ({ title, cell: (/** @type {string} */ type) => cell(type, order) })),
  ], [...new Set(answer.values.map(typeOf))]);
}

/**
 * Returns nothing for an input without a built-in Modbus driver.
 * @param {string} target
 * @param {any} current The input.
 * @param {() => Promise<void>} onRead Also called if the read fails.
 */
export function testReadCard(target, current, onRead) {
  if (!DRIVERS.includes(builtInDriver(current))) return null;
  const json = { unit: current.driver.settings?.units?.[0]?.id ?? 1, table: "holding" };
  const result = h("div", { class: "stack inputs-readings" });

  async function submit() {
    fill(result);
    /** @type {Answer} */
    const answer = await request("POST", `${target}/query`, { json }).finally(onRead);
    const words = answer.registers.map((word) => word.toString(16).padStart(4, "0"));
    fill(result,
      muted(`Unit ${answer.unit} has `, code(words.join(" ")), ` at ${answer.table} ${answer.address}. `,
        "Choose the reading that makes sense, to add it as a register."),
      readingTable(target, answer));
  }

  const controls = boundFields(null, json, { unit: { label: "Unit ID", type: "number", required: true }, ...LOCATION });
  return card({ title: "Test read" }, form({ submitText: "Read", submit }, fields(controls)), result);
}
