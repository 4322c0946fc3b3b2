// Builds the controls of outputs and bridges from tables of fields, and reads them.

import { h } from "../../lib/dom.js";
import {
  field, folded, input, linesOf, parseHeaders, passwordInput, select, textArea, urlInput,
} from "../../lib/form.js";
import { parseJsonField } from "../../lib/json.js";
import { card } from "../../lib/ui.js";
import { FIELDS, pairsAsText, valueOf } from "./kinds.js";

/** @import { Field, Kind } from "./kinds.js" */

/**
 * @param {Field} spec
 * @param {any} value
 * @param {boolean} required
 */
function createControl({ name, type, example }, value, required) {
  const attributes = { required, placeholder: example };
  if (Array.isArray(type)) {
    return select(name, type.map(([option, text]) => [JSON.stringify(option) ?? "", text]), JSON.stringify(value));
  }
  if (type === "text-area" || type === "secret-area") {
    return textArea(name, pairsAsText(value, "\n"), { ...attributes, rows: 3, "data-secret": type === "secret-area" });
  }
  if (type === "lines") return textArea(name, value?.join("\n"), attributes);
  if (type === "json") return textArea(name, JSON.stringify(value, null, 2), { rows: value ? 12 : 2 });
  if (type === "password") return passwordInput(name, value, attributes);
  if (type === "number") return input(name, value, { ...attributes, type, min: 0, step: "any" });
  if (type === "url") return urlInput(name, value, attributes);
  if (type === "list-or-all") return input(name, value === true ? "*" : (value || []).join(", "), attributes);
  return input(name, type === "list" ? value?.join(", ") : value, attributes);
}

/**
 * @param {Field} spec
 * @param {string} text
 */
export function parseValue({ name, label, type, scale }, text) {
  if (text === "") return undefined;
  if (Array.isArray(type)) return JSON.parse(text);
  if (type === "number") return scale ? Math.round(Number(text) * scale) : Number(text);
  if (type === "list-or-all" && text.trim() === "*") return true;
  if (type === "list" || type === "list-or-all") return text.split(",").map((item) => item.trim());
  if (type === "lines") return linesOf(text);
  if (type === "json") return parseJsonField(`"${label}"`, text);
  if (name === "headers") return parseHeaders(text);
  if (name === "tags") return parseHeaders(text, "Tag");
  return name === "uri" ? text.trim() : text;
}

/**
 * @param {Field} spec
 * @param {any} object
 */
export function createField(spec, object, required = false) {
  const control = createControl(spec, valueOf(spec, object), required);
  const hint = control.value.includes("***") ? "Leave it unchanged to keep the stored secret." : spec.hint;
  const element = field(spec.label, control, hint);
  element.classList.toggle("wide", spec.name === "uri" || control.tagName === "TEXTAREA");
  return { spec, element };
}

/** @param {ReturnType<typeof createField>[]} fields */
export function grid(fields) {
  return h("div", { class: "fields even" }, fields.map(({ element }) => element));
}

/**
 * @param {ReturnType<typeof createField>[]} fields
 * @param {Record<string, string>} values
 */
export function hideUnneeded(fields, values) {
  for (const { spec: { needs }, element } of fields) {
    element.hidden = typeof needs === "function" ? !needs(values) : needs !== undefined && values[needs] === "";
  }
}

/**
 * @param {string} title
 * @param {Pick<Kind, "main" | "more" | "fields" | "compose">} kind
 * @param {any} initial Its fields that have no control are kept.
 */
export function connectionEditor(title, { main, more, fields: overrides, compose }, initial) {
  const names = new Set([...main, ...more].map((entry) => entry.replace("!", "")));
  const fields = [...names].map((name) => {
    const spec = /** @type {Field} */ ({ name, ...FIELDS.find((spec) => spec.name === name), ...overrides?.[name] });
    return createField(spec, initial, main.includes(`${name}!`));
  });

  return {
    element: card({ title },
      grid(fields.slice(0, main.length)), folded("More settings", grid(fields.slice(main.length)))),
    update: (/** @type {Record<string, string>} */ values) => hideUnneeded(fields, values),
    /** @param {Record<string, string>} values */
    read(values) {
      const edited = structuredClone(initial);
      const shown = Object.fromEntries(fields.map(({ spec, element }) =>
        [spec.name, element.hidden ? "" : values[spec.name]]));
      for (const { spec } of fields.filter(({ spec }) => !spec.name.startsWith("_"))) {
        const [name, child] = spec.name.split(".");
        const value = parseValue(spec, shown[spec.name]);
        edited[name] = child ? { ...edited[name], [child]: value } : value;
        if (JSON.stringify(edited[name]) === "{}") delete edited[name];
      }
      /** @type {any} */
      const composed = compose?.(shown);
      if (composed?.headers) composed.headers = { ...edited.headers, ...composed.headers };
      return { ...edited, ...composed };
    },
  };
}
