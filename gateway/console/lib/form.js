// Forms, with drafts that survive a reload.

import { ApiError, path, request } from "./api.js";
import { fill, h, uniqueId } from "./dom.js";
import { icon } from "./icons.js";
import { DESTINATIONS, canChange } from "./resources.js";
import { draft } from "./session.js";
import { button, dialog, errorNotice, linkButton, notice, row, showError, whileBusy } from "./ui.js";

/** @import { Attributes, Child } from "./dom.js" */
/** @typedef {HTMLInputElement | HTMLSelectElement | HTMLTextAreaElement} Control */

const SEARCH_DELAY_MS = 250;
/** For number fields without their own `max`. The gateway would take 1e30 for a fraction. */
const MAX_NUMBER = 2 ** 32 - 1;
/** Phones would otherwise change names, topics and code while the user types them. */
const VERBATIM = { autocomplete: "off", autocapitalize: "off", spellcheck: "false" };
/** @type {[mark: number[], encoding: string][]} */
const BYTE_ORDER_MARKS = [[[0xef, 0xbb, 0xbf], "utf-8"], [[0xff, 0xfe], "utf-16le"], [[0xfe, 0xff], "utf-16be"]];

/**
 * @param {string} name
 * @param {string | number | null} [value]
 * @param {Attributes} [attributes]
 */
export function input(name, value, attributes) {
  return h("input", { name, value, max: attributes?.type === "number" && MAX_NUMBER, ...VERBATIM, ...attributes });
}

/**
 * @param {string} name
 * @param {string} [value]
 * @param {Attributes} [attributes]
 */
export function textArea(name, value, attributes) {
  return h("textarea", { name, rows: 4, ...VERBATIM, ...attributes }, value);
}

/**
 * @param {string} name
 * @param {(string | [value: string, text: string])[]} options
 * @param {string | null} [selected]
 * @param {Attributes} [attributes]
 */
export function select(name, options, selected, attributes) {
  return h("select", { name, ...attributes }, options.map((option) => {
    const [value, text] = typeof option === "string" ? [option, option] : option;
    return h("option", { value, selected: value === selected }, text);
  }));
}

/**
 * A checkbox with its label.
 * @param {string} name
 * @param {Child} label
 * @param {boolean} [checked]
 * @param {Attributes} [attributes]
 */
export function checkbox(name, label, checked, attributes) {
  return h("label", { class: "checkbox" }, h("input", { type: "checkbox", name, checked, ...attributes }), label);
}

/**
 * A control with its label and a hint.
 * @param {string} label
 * @param {Control} control
 * @param {Child} [hint]
 */
export function field(label, control, hint) {
  control.id = uniqueId();
  // Browsers add the title to their message about a value that does not match.
  if (control.hasAttribute("pattern") && typeof hint === "string") control.title ||= hint;
  const hintElement = hint ? h("small", { id: uniqueId() }, hint) : null;
  if (hintElement) control.setAttribute("aria-describedby", hintElement.id);
  return h("div", { class: "field" }, h("label", { for: control.id }, label), control, hintElement);
}

/** @param {Child[]} children Fields side by side, as far as they fit. */
export const fields = (...children) => h("div", { class: "fields" }, ...children);

/**
 * The name of a new input, rule or bridge.
 * @param {string} [value]
 * @param {Attributes} [attributes]
 */
export function nameField(value, attributes) {
  const rules = { required: true, maxlength: 64, pattern: "[\\w\\-]+" };
  const control = input("name", value, { ...rules, autofocus: true, ...attributes });
  return field("Name", control, "Letters, digits, - and _.");
}

/** @type {typeof input} */
export function passwordInput(name, value, attributes) {
  return input(name, value, { type: "password", autocomplete: "new-password", ...attributes });
}

/**
 * The lines that are not blank. They are not trimmed, because a topic can begin or end with a space.
 * @param {string} text
 */
export function linesOf(text) {
  return text.split("\n").filter((line) => line.trim());
}

/** @param {string} text HTTP headers, one per line. */
export function parseHeaders(text, noun = "Header") {
  return Object.fromEntries(linesOf(text).map((line, index) => {
    const [, header, value] = /^([^:]+):(.*)$/.exec(line) ?? [];
    if (!header) throw new Error(`${noun} ${index + 1} must have the form "Name: value".`);
    return [header.trim(), value.trim()];
  }));
}

/**
 * A search box that calls `search` when the user stops typing.
 * @param {string} label
 * @param {(text: string) => unknown} search
 * @param {string} [value]
 */
export function searchBox(label, search, value) {
  let timer = 0;
  const run = async () => box.isConnected && search(box.value.trim());
  const oninput = () => {
    clearTimeout(timer);
    timer = setTimeout(() => run().catch(showError), SEARCH_DELAY_MS);
  };
  /** @type {HTMLInputElement} */
  const box = input("search", value, { type: "search", "aria-label": label, placeholder: label, oninput });
  return h("div", { class: "search" }, icon("search"), box);
}

/** @param {HTMLFormElement} element */
function controlsOf(element) {
  return /** @type {HTMLInputElement[]} */ ([...element.querySelectorAll("input[name], select[name], textarea[name]")]);
}

/**
 * @param {HTMLInputElement[]} controls
 * @returns {Record<string, any>}
 */
function valuesOf(controls) {
  const valueOf = (/** @type {HTMLInputElement} */ control) =>
    control.type === "checkbox" ? control.checked : control.type === "file" ? control.files?.[0] : control.value;
  return Object.fromEntries(controls.map((control) => [control.name, valueOf(control)]));
}

class ConflictError extends Error {}

/** @param {ReturnType<typeof draft> | null} stored */
function conflictNotice(stored) {
  const startAgain = () => {
    stored?.discard();
    location.reload();
  };
  return errorNotice("Nothing was saved: the settings were changed elsewhere after you began to edit them.",
    button("Discard my edits and reload", startAgain, { small: true }));
}

/**
 * Shows why a form was refused. If the reason is a private address, an operator can allow it here.
 * @param {unknown} error
 * @param {HTMLFormElement} element
 */
function refusalNotice(error, element) {
  const destination = error instanceof ApiError && error.body?.allowableDestination;
  if (!destination || !canChange(DESTINATIONS)) return errorNotice(error);
  async function allow() {
    await request("PUT", DESTINATIONS + path`/${destination}`);
    element.requestSubmit();
  }
  const consequence = "Allowing it lets all outputs, inputs and bridges connect to it, also without TLS.";
  return errorNotice(`${destination} is not allowed yet. ${consequence}`, button("Allow it and save", allow));
}

/**
 * A form that keeps its values and shows the error if `submit` fails. Values are strings, booleans for checkboxes and
 * files for file inputs.
 * @param {object} options
 * @param {string} options.submitText
 * @param {(values: Record<string, any>) => unknown} options.submit
 * @param {(values: Record<string, any>) => void} [options.update] Called at first and after each edit.
 * @param {string} [options.draftName] Keeps edits under this name until they are submitted, except passwords, files and
 *   controls with the attribute `data-secret`.
 * @param {{opened: unknown, read: () => Promise<unknown>}} [options.original] The settings that the form shows, and how
 *   to read them again. The form refuses to save if they have changed since the edits began.
 * @param {string | (() => void)} [options.cancel] Where "Cancel" leads, or what it does, after it discards the draft.
 * @param {Child} [options.actions] More buttons.
 * @param {Child[]} children
 */
export function form({ submitText, submit, update, draftName, original, cancel, actions }, ...children) {
  const stored = draftName === undefined ? null : draft(draftName);
  const message = h("div", { class: "form-message" });
  const submitButton = h("button", { type: "submit", class: "button primary" }, submitText);
  const cancelButton = typeof cancel === "string" ? linkButton("Cancel", cancel) : cancel && button("Cancel", cancel);
  cancelButton?.addEventListener("click", () => stored?.discard());
  const buttons = row(submitButton, cancelButton, actions);
  const opened = JSON.stringify(original?.opened);
  /** The settings that the edits are based on. Those of a restored draft can be older than the form. */
  let base = stored?.load()?.$base ?? opened;
  const element = h("form", { class: "stack" }, ...children, message, buttons);
  const storable = () =>
    controlsOf(element).filter((control) => !control.matches("[type=password], [type=file], [data-secret]"));
  const notify = () => update?.(valuesOf(controlsOf(element)));

  element.addEventListener("input", () => {
    stored?.save({ ...valuesOf(storable()), $base: base });
    notify();
  });
  element.addEventListener("submit", (event) => {
    event.preventDefault();
    void whileBusy(submitButton, async () => {
      fill(message);
      // `submit` may render the page again, which must not restore the draft.
      const edits = stored?.load();
      stored?.discard();
      try {
        if (original && JSON.stringify(await original.read()) !== base) throw new ConflictError();
        await submit(valuesOf(controlsOf(element)));
      } catch (error) {
        if (edits) stored?.save(edits);
        fill(message, error instanceof ConflictError ? conflictNotice(stored) : refusalNotice(error, element));
        buttons.scrollIntoView({ block: "nearest" });
      }
    });
  });

  const edits = stored?.load();
  if (edits) {
    for (const control of storable().filter(({ name }) => name in edits)) {
      if (control.type === "checkbox") control.checked = edits[control.name];
      else control.value = edits[control.name];
    }
    const discard = () => {
      stored?.discard();
      element.reset();
      base = opened;
      fill(message);
      notify();
      controlsOf(element).find((control) => control.offsetParent && !control.disabled)?.focus();
    };
    const isOutdated = base !== opened;
    fill(message, notice(isOutdated ? "warning" : "info", "This form has unsaved edits. ",
      isOutdated && "They cannot be saved, because the settings have since been changed elsewhere. ",
      button("Discard them", discard, { small: true })));
  }
  notify();
  return element;
}

/**
 * Opens a form in a dialog.
 * @param {string} title
 * @param {Omit<Parameters<typeof form>[0], "submit"> & {submit: (values: Record<string, any>, close: () => void) =>
 *   unknown}} options
 * @param {Child[]} children
 */
export function formDialog(title, { submit, ...options }, ...children) {
  return dialog(title, (close) =>
    form({ ...options, submit: (values) => submit(values, close), cancel: close }, ...children));
}

/**
 * An input for a URL. It stays out of drafts while it has a login before the host, also one that is being typed.
 * @type {typeof input}
 */
export function urlInput(name, value, attributes) {
  const control = input(name, value, attributes);
  control.addEventListener("input", () =>
    control.toggleAttribute("data-secret", /@|\/\/[^/]*:\d*[^\d/]/.test(control.value)));
  return control;
}

/**
 * Controls that are folded away.
 * @param {string} title
 * @param {Child[]} children
 */
export function folded(title, ...children) {
  const element = h("details", null, h("summary", null, title), h("div", { class: "stack" }, ...children));
  // The browser cannot point at an invalid control that is folded away.
  element.addEventListener("invalid", () => (element.open = true), true);
  return element;
}

/** The encoding for {@link spreadsheetText}: UTF-8, or one of the code pages in which Excel saves CSV files. */
export function encodingSelect() {
  return select("", [
    ["utf-8", "UTF-8"],
    ["windows-1252", "Windows-1252 (Western)"],
    ["windows-1250", "Windows-1250 (Central European)"],
    ["windows-1251", "Windows-1251 (Cyrillic)"],
    ["windows-1253", "Windows-1253 (Greek)"],
    ["windows-1254", "Windows-1254 (Turkish)"],
    ["windows-1255", "Windows-1255 (Hebrew)"],
    ["windows-1256", "Windows-1256 (Arabic)"],
    ["windows-1257", "Windows-1257 (Baltic)"],
    ["windows-1258", "Windows-1258 (Vietnamese)"],
    ["windows-874", "Windows-874 (Thai)"],
    ["shift_jis", "Shift JIS (Japanese)"],
    ["gbk", "GBK (Simplified Chinese)"],
    ["big5", "Big5 (Traditional Chinese)"],
    ["euc-kr", "EUC-KR (Korean)"],
    ["macintosh", "Mac Roman"],
  ], "utf-8", { name: null });
}

/**
 * Decodes a file by its byte order mark, or else in the chosen encoding. An error names the first line that is invalid.
 * @param {File} file
 * @param {string} chosenEncoding
 */
export async function spreadsheetText(file, chosenEncoding) {
  const bytes = new Uint8Array(await file.arrayBuffer());
  const marked = BYTE_ORDER_MARKS.find(([mark]) => mark.every((byte, index) => bytes[index] === byte))?.[1];
  if (!marked && bytes.includes(0)) throw new Error(`${file.name} is not text. Save the sheet as CSV.`);
  const encoding = marked ?? chosenEncoding;
  try {
    return new TextDecoder(encoding, { fatal: true }).decode(bytes);
  } catch (cause) {
    const line = new TextDecoder(encoding).decode(bytes).split("\ufffd", 1)[0].split(/\r\n?|\n/).length;
    const remedy = marked ? "Correct it, or export the file again." : "Choose its encoding, or save it in UTF-8.";
    throw new Error(`Line ${line} of ${file.name} is not ${encoding.toUpperCase()}. ${remedy}`, { cause });
  }
}
