// Turns the mouse, a finger and the keys into a chart's cursor and zoom. Positions run from 0 to 1 across the plot.

import { h } from "../dom.js";

const KEY_STEP = 0.01;
/** A shorter drag is a click or a tap. */
const MIN_DRAG_PIXELS = 12;

/** @param {number} position */
export const clamp = (position) => Math.min(Math.max(position, 0), 1);

/**
 * @param {HTMLElement} plot
 * @param {(position: number | null) => void} onCursor
 * @param {(from: number, to: number) => void} [onZoom] Positions beyond the plot zoom out, or move the range.
 * @param {(position: number) => void} [onPick] For a double click, or Delete at the cursor.
 */
export function listenForGestures(plot, onCursor, onZoom, onPick) {
  const selection = plot.appendChild(h("div", { class: "chart-selection", hidden: true }));
  /** @type {number | null} */
  let position = null;
  /** @type {number | null} Where the drag has begun. */
  let anchor = null;

  /** @param {number | null} target */
  function moveTo(target) {
    position = target === null ? null : clamp(target);
    if (position === null) anchor = null;
    const [from, to] = selected();
    selection.hidden = (to - from) * plot.clientWidth < MIN_DRAG_PIXELS;
    Object.assign(selection.style, { left: `${100 * from}%`, width: `${100 * (to - from)}%` });
    onCursor(position);
  }

  function selected() {
    return anchor === null || position === null ? [0, 0] : [Math.min(anchor, position), Math.max(anchor, position)];
  }

  /** @param {PointerEvent} event */
  function follow({ clientX }) {
    const { left, width } = plot.getBoundingClientRect();
    moveTo((clientX - left) / width);
  }

  plot.addEventListener("pointermove", follow);
  plot.addEventListener("pointerdown", (event) => {
    follow(event);
    if (!onZoom || event.button !== 0) return;
    anchor = position;
    plot.setPointerCapture(event.pointerId);
  });
  plot.addEventListener("pointerup", () => {
    const [from, to] = selected();
    anchor = null;
    if (selection.hidden) return;
    moveTo(null);
    onZoom?.(from, to);
  });
  plot.addEventListener("dblclick", () => position !== null && onPick?.(position));
  // A finger leaves with each tap, whose values must stay readable.
  plot.addEventListener("pointerleave", ({ pointerType }) => pointerType !== "touch" && moveTo(null));
  for (const type of ["pointercancel", "blur"]) plot.addEventListener(type, () => moveTo(null));
  plot.addEventListener("keydown", (event) => {
    // These are the browser's own Back and zoom.
    if (event.altKey || event.ctrlKey || event.metaKey) return;
    const direction = { ArrowLeft: -1, ArrowRight: 1 }[event.key];
    const factor = { "+": 0.5, "=": 0.5, "-": 2 }[event.key];
    const target = { Home: 0, End: 1, Escape: null }[event.key];
    const centre = position ?? 0.5;
    if (factor) onZoom?.(centre * (1 - factor), centre + (1 - centre) * factor);
    else if (direction && event.shiftKey) onZoom?.(direction / 2, 1 + direction / 2);
    else if (direction) moveTo((position ?? 1) + direction * KEY_STEP);
    else if (target !== undefined) moveTo(target);
    else if (["Delete", "Backspace"].includes(event.key) && position !== null) onPick?.(position);
    else return;
    event.preventDefault();
  });
}
