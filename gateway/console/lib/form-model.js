// For forms whose controls come and go. They edit one JSON value in place, so fields without a control are kept.

import { field, input, select, textArea } from "./form.js";
import { parseExactly } from "./json.js";

/** @import { Attributes } from "./dom.js" */
/** @typedef {Parameters<typeof select>[1]} Options */

/** @type {Options} */
const YES_OR_NO = [["true", "Yes"], ["false", "No"]];

/**
 * @typedef {object} FieldSpec
 * @property {string} label
 * @property {"number" | "list" | "boolean" | "literal" | Options} [type] A literal is JSON, or else plain text.
 * @property {string} [hint]
 * @property {string} [example]
 * @property {boolean} [required]
 */

/**
 * Keeps the value in one hidden control, so that the form's draft includes it.
 * @param {string} name
 * @param {any} initial
 * @param {() => void} show Builds the controls for the current value.
 */
export function formModel(name, initial, show) {
  const control = input(name, JSON.stringify(initial), { hidden: true });
  const model = {
    control,
    value: parseExactly(control.value),
    /** Records an edit that leaves the controls as they are. */
    store() {
      control.value = JSON.stringify(model.value);
      control.dispatchEvent(new Event("input", { bubbles: true }));
    },
    /** @param {() => unknown} edit One that needs other controls. */
    change(edit) {
      edit();
      model.store();
      show();
    },
    /** Shows a draft that was restored or discarded. */
    sync() {
      if (control.value === JSON.stringify(model.value)) return;
      model.value = parseExactly(control.value);
      show();
    },
  };
  return model;
}

/** @typedef {ReturnType<typeof formModel>} FormModel */

/**
 * Moves the keyboard focus into an item that the user has just added.
 * @param {string} selector The item is its last match.
 */
export function focusLast(selector) {
  const control = [...document.querySelectorAll(selector)].at(-1)?.querySelector("input, select");
  if (control instanceof HTMLElement) control.focus();
}

/**
 * The attributes of a control that writes to a model. It has no name, so the form's draft leaves it alone.
 * @param {(value: string) => unknown} write
 * @returns {Attributes}
 */
export function onEdit(write) {
  return { name: null, oninput: ({ target }) => write(target.value) };
}

/** @param {string} text */
function parseLiteral(text) {
  // 1E2 is more likely a hexadecimal address than a way to write 100.
  if (/^\s*\d+e\d+\s*$/i.test(text)) return text;
  try {
    return parseExactly(text);
  } catch {
    return text;
  }
}

/**
 * The gateway accepts more spellings than a list offers, so the list also gets the current one.
 * @param {Options} options
 * @param {string | undefined} current
 */
function withCurrent(options, current) {
  const isListed = options.some((option) => [option].flat()[0] === current);
  return isListed || !current ? options : [...options, current];
}

/**
 * @param {FieldSpec["type"]} type
 * @param {string} text
 */
function parseField(type, text) {
  if (text === "") return undefined;
  if (type === "list") return text.split(",").map((item) => item.trim()).filter(Boolean);
  if (type === "literal" || type === "boolean") return parseLiteral(text);
  return type === "number" ? Number(text) : text;
}

/**
 * The controls for some fields of an object in a model. A blank control removes its field.
 * @param {FormModel | null} model `null` if the form keeps no draft.
 * @param {any} object
 * @param {Record<string, FieldSpec>} specs
 */
export function boundFields(model, object, specs) {
  return Object.entries(specs).map(([key, { label, type, hint, example, required }]) => {
    const attributes = onEdit((text) => {
      object[key] = parseField(type, text);
      model?.store();
    });
    const value = type === "list" ? object[key]?.join?.(", ") : object[key];
    const needsQuotes = type === "literal" && parseField(type, value) !== value;
    const text = typeof value === "string" && !needsQuotes ? value : JSON.stringify(value);
    /** @type {FieldSpec["type"]} */
    const options = type === "boolean" ? [["", example ?? "Default"], ...YES_OR_NO] : type;
    if (Array.isArray(options)) return field(label, select("", withCurrent(options, text), text, attributes), hint);
    if (text?.includes("\n")) return field(label, textArea("", text, attributes), hint);
    const numeric = type === "number" && { type, step: "any", max: null };
    return field(label, input("", text, { ...attributes, ...numeric, required, placeholder: example }), hint);
  });
}
