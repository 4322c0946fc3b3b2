// A code editor: a transparent text area on top of a coloured copy of its text.
//
// Both wrap in the same way, and the text area is as high as the copy, so there is no scrolling to keep in step.

import { h, uniqueId } from "../../lib/dom.js";
import { textArea } from "../../lib/form.js";
import { highlight } from "./highlight.js";

/** @typedef {{line?: number, column?: number}} Position */

const INDENT = "  ";

/**
 * @param {string} label
 * @param {string} text
 * @param {boolean} isReadOnly
 * @param {(text: string) => void} onEdit
 */
export function createEditor(label, text, isReadOnly, onEdit) {
  const copy = h("div", { class: "workbench-lines", "aria-hidden": "true" });
  const hint = h("small", { class: "muted", id: uniqueId(), hidden: isReadOnly },
    "Tab indents. Escape, then Tab, leaves the editor.");
  const area = textArea("script", "",
    { "aria-label": label, "aria-describedby": hint.id, readonly: isReadOnly, autocorrect: "off" });
  area.value = text;
  /** @type {Position[]} */
  let marks = [];
  /** @type {string[]} What each line of the copy was rendered from. */
  let rendered = [];
  /** Tab indents only after a click or another key, so that a user who tabs through the page is not caught here. */
  let tabIndents = false;

  /** Replaces only the lines that have changed. */
  function paint() {
    const lines = highlight(area.value).map((tokens, index) =>
      ({ tokens, mark: marks.find(({ line }) => line === index + 1) }));
    const keys = lines.map((line) => JSON.stringify(line));
    const shared = Math.min(keys.length, rendered.length);
    let [head, tail] = [0, 0];
    while (head < shared && keys[head] === rendered[head]) head++;
    while (head + tail < shared && keys.at(-1 - tail) === rendered.at(-1 - tail)) tail++;
    const old = [...copy.children];
    for (const line of old.slice(head, old.length - tail)) line.remove();
    const next = old[old.length - tail] ?? null;
    for (const line of lines.slice(head, lines.length - tail)) copy.insertBefore(renderLine(line), next);
    rendered = keys;
  }

  /** @param {string} inserted Replaces the selection. */
  function insert(inserted) {
    // Unlike `setRangeText`, the command can be undone.
    if (document.execCommand(inserted ? "insertText" : "delete", false, inserted)) return;
    area.setRangeText(inserted, area.selectionStart, area.selectionEnd, "end");
    area.dispatchEvent(new Event("input"));
  }

  /**
   * @param {KeyboardEvent} event
   * @returns {boolean} Whether the key was handled.
   */
  function handleKey({ key, shiftKey }) {
    const { value, selectionStart: start, selectionEnd: end } = area;
    const lineStart = value.slice(0, start).lastIndexOf("\n") + 1;
    const before = value.slice(lineStart, start);
    if (key === "Enter") {
      insert(`\n${/^[ \t]*/.exec(before)?.[0]}${/[{[(]\s*$/.test(before) ? INDENT : ""}`);
    } else if (/^[}\])]$/.test(key) && /^ {2,}$/.test(before)) {
      area.selectionStart -= INDENT.length;
      insert(key);
    } else if (key !== "Tab" || !tabIndents) {
      return false;
    } else if (start === end && !shiftKey) {
      insert(INDENT);
    } else {
      const lineEnd = `${value}\n`.indexOf("\n", Math.max(start, end - 1));
      const block = value.slice(lineStart, lineEnd);
      const shifted = shiftKey ? block.replace(/^( {1,2}|\t)/gm, "") : block.replace(/^(?=.)/gm, INDENT);
      if (shifted === block) return true;
      area.setSelectionRange(lineStart, lineEnd);
      insert(shifted);
      const caret = Math.max(lineStart, start + shifted.length - block.length);
      area.setSelectionRange(start === end ? caret : lineStart, start === end ? caret : lineStart + shifted.length);
    }
    return true;
  }

  area.addEventListener("keydown", (event) => {
    if (isReadOnly || event.isComposing || event.ctrlKey || event.metaKey || event.altKey) return;
    if (!["Tab", "Shift"].includes(event.key)) tabIndents = event.key !== "Escape";
    if (handleKey(event)) event.preventDefault();
  });
  area.addEventListener("pointerdown", () => (tabIndents = true));
  area.addEventListener("blur", () => (tabIndents = false));
  area.addEventListener("input", () => {
    // Marks would point to other text once lines have moved.
    if (area.value.split("\n").length !== rendered.length) marks = [];
    paint();
    onEdit(area.value);
  });
  paint();

  return {
    element: h("div", { class: "field" }, h("div", { class: "workbench-editor" }, h("div", null, copy, area)), hint),
    /** @param {Position[]} positions */
    mark(positions) {
      marks = positions;
      paint();
    },
    /** @param {Position} position */
    reveal({ line = 1, column = 1 }) {
      const offset = area.value.split("\n", line - 1).reduce((sum, { length }) => sum + length + 1, column - 1);
      area.focus({ preventScroll: true });
      area.setSelectionRange(offset, offset);
      copy.children[line - 1]?.scrollIntoView({ block: "center" });
    },
  };
}

/** @param {{tokens: import("./highlight.js").Token[], mark?: Position}} line */
function renderLine({ tokens, mark }) {
  let rest = mark?.column ?? 0;
  return h("div", { class: mark && "workbench-marked" }, tokens.map(([kind, text]) => {
    const isWrong = rest > 0 && rest <= text.length;
    rest -= text.length;
    return kind || isWrong ? h(isWrong ? "u" : "span", { "data-token": kind }, text) : text;
  }));
}
