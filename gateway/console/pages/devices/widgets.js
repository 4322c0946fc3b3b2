// The controls that set one value: switch, slider, colour picker, buttons, or a field.
//
// A switch shows what the device has reported, never what was requested.

import { valueControl } from "../../lib/commands.js";
import { h } from "../../lib/dom.js";
import { sentenceCase } from "../../lib/format.js";
import { icon } from "../../lib/icons.js";
import { button, row, showError, whileBusy } from "../../lib/ui.js";
import { valueText } from "../../lib/values.js";

/** @import { Settable } from "../../lib/commands.js" */
/** @import { Value } from "../../lib/values.js" */
/** @typedef {(value: unknown) => Promise<void>} SetValue */
/** @typedef {{element: HTMLElement, show: (value: any) => void}} Control */

/** The range of a 16-bit register is no bound that somebody has chosen, and a slider would only invite mistakes. */
const REGISTER_STEPS = 65_535;
/** The buttons beside a slider cross its range in at most this many presses. */
const MAX_PRESSES = 100;
const MAX_CHOICE_BUTTONS = 4;

/** @param {Settable} settable */
function stepOf({ min = 0, max = 0, step }) {
  return step || (max - min >= 10 ? 1 : 10 ** Math.floor(Math.log10((max - min) / 10)));
}

/**
 * @param {Settable} settable
 * @param {Value} described
 * @returns {"switch" | "slider" | "colour" | "choice" | "button" | "field"}
 */
export function controlKind(settable, described) {
  const { kind, min = NaN, max = NaN } = settable;
  if (kind === "boolean") return "switch";
  if (kind === "button" || kind === "choice") return kind;
  if (kind === "text" && described.color) return "colour";
  return max > min && Math.round((max - min) / stepOf(settable)) < REGISTER_STEPS ? "slider" : "field";
}

/**
 * @param {string} name
 * @param {Value} described
 * @param {SetValue} set
 * @returns {Control}
 */
function switchControl(name, described, set) {
  /** @type {HTMLElement} */
  const toggle = button("", () => set(toggle.ariaChecked !== "true"), { label: name });
  Object.assign(toggle, { role: "switch", className: "devices-switch" });
  const word = h("strong");
  // A switch would claim a state that the device has not reported.
  const buttons = row([true, false].map((value) =>
    button(valueText(value, described), () => set(value), { label: `${name} ${valueText(value, described)}` })));
  return {
    element: row(word, toggle, buttons),
    show(value) {
      buttons.hidden = typeof value === "boolean" || typeof value === "number";
      toggle.hidden = !buttons.hidden;
      toggle.ariaChecked = String(Boolean(value));
      word.hidden = toggle.hidden || !described.onLabel;
      word.textContent = word.hidden ? "" : valueText(Boolean(value), described);
    },
  };
}

/**
 * Sends the value of an input once when the user lets go of it. Until the gateway has that command, reports do not move
 * the input.
 * @param {HTMLInputElement} input
 * @param {() => Promise<void>} send
 * @param {(value: any) => void} show
 */
function sendOnRelease(input, send, show) {
  let isHeld = false;
  let isKeyDown = false;
  let runningRequests = 0;
  /** @type {unknown} */
  let latest;
  const showLatest = () => !isHeld && runningRequests === 0 && show(latest);

  async function release() {
    isKeyDown = false;
    if (!isHeld) return;
    isHeld = false;
    runningRequests++;
    await send().catch(showError);
    runningRequests--;
    showLatest();
  }

  input.addEventListener("input", () => (isHeld = true));
  // A key that is held down causes a `change` for each step.
  input.addEventListener("keydown", ({ key }) => (isKeyDown = /^(Arrow|Page|Home|End)/.test(key)));
  input.addEventListener("change", () => isKeyDown || release());
  // A slider that returns to where it was causes no `change`.
  for (const type of ["keyup", "pointerup", "touchend", "blur"]) input.addEventListener(type, release);
  return (/** @type {unknown} */ value) => {
    latest = value;
    showLatest();
  };
}

/**
 * @param {string} name
 * @param {Settable} settable
 * @param {SetValue} set
 * @param {(value: unknown) => void} preview Shows the number, also while the slider moves.
 * @returns {Control}
 */
export function sliderControl(name, settable, set, preview) {
  const { min = 0, max = 0 } = settable;
  const step = stepOf(settable);
  const oninput = () => preview(slider.valueAsNumber);
  /** @type {HTMLInputElement} */
  const slider = h("input", { type: "range", min, max, step, "aria-label": `Adjust ${name}`, oninput });
  // A finger cannot hit one step of a slider.
  const stepsPerPress = 10 ** Math.max(Math.ceil(Math.log10((max - min) / step / MAX_PRESSES)), 0);
  const [lower, raise] = [-1, 1].map((direction) => {
    function onclick() {
      slider.stepUp(direction * stepsPerPress);
      for (const type of ["input", "change"]) slider.dispatchEvent(new Event(type));
    }
    const label = `${direction < 0 ? "Lower" : "Raise"} ${name}`;
    return h("button", { class: "button", "aria-label": label, onclick }, icon(direction < 0 ? "minus" : "plus"));
  });
  const show = sendOnRelease(slider, () => set(slider.valueAsNumber), (value) => {
    const isKnown = typeof value === "number";
    slider.value = String(isKnown ? value : min);
    slider.classList.toggle("unknown", !isKnown);
    // From a value outside the range, a step would send the bound, which lies in the other direction.
    lower.disabled = !isKnown || value <= min;
    raise.disabled = !isKnown || value >= max;
    preview(value);
  });
  return { element: h("div", { class: "devices-slider" }, lower, slider, raise), show };
}

/**
 * @param {string} name
 * @param {SetValue} set
 * @returns {Control}
 */
function colourControl(name, set) {
  const picker = h("input", { type: "color", class: "devices-colour", "aria-label": name });
  const show = sendOnRelease(picker, () => set(picker.value), (value) => {
    picker.value = /^#[\da-f]{6}$/i.test(value) ? value : "#ffffff";
  });
  return { element: row(picker), show };
}

/**
 * @param {string} name
 * @param {string[]} choices
 * @param {SetValue} set
 * @returns {Control}
 */
function choiceButtons(name, choices, set) {
  const buttons = choices.map((choice) =>
    button(/^([a-z_]+|[A-Z_]+)$/.test(choice) ? sentenceCase(choice) : choice, () => set(choice)));
  return {
    element: h("div", { class: "row devices-choices", role: "group", "aria-label": name }, buttons),
    show: (value) => buttons.forEach((element, index) => (element.ariaPressed = String(choices[index] === value))),
  };
}

/**
 * @param {string} name
 * @param {Settable} settable
 * @param {SetValue} set
 * @returns {Control}
 */
function fieldControl(name, settable, set) {
  let isEdited = false;
  const control = valueControl(settable, "", { "aria-label": name, oninput: () => (isEdited = true) });
  const submit = h("button", { class: "button", "aria-label": `Set ${name}` }, "Set");
  /** @param {Event} event */
  function onsubmit(event) {
    event.preventDefault();
    // The gateway knows whether the step is binding.
    if (!control.validity.stepMismatch && !control.reportValidity()) return;
    isEdited = false;
    whileBusy(submit, () => set(settable.kind === "number" ? Number(control.value) : control.value)).catch(showError);
  }
  return {
    element: h("form", { class: "row", novalidate: true, onsubmit }, control, settable.unit, submit),
    show(value) {
      if (!isEdited && document.activeElement !== control) control.value = String(value ?? "");
    },
  };
}

/**
 * @param {string} name For screen readers.
 * @param {Settable} settable
 * @param {Value} described
 * @param {SetValue} set
 * @returns {Control}
 */
export function createControl(name, settable, described, set) {
  const kind = controlKind(settable, described);
  const { choices = [] } = settable;
  if (kind === "switch") return switchControl(name, described, set);
  if (kind === "colour") return colourControl(name, set);
  if (kind === "button") {
    return { element: button(described.label, () => set(true), { label: `Press ${name}` }), show() {} };
  }
  if (kind === "choice" && choices.length <= MAX_CHOICE_BUTTONS) return choiceButtons(name, choices, set);
  const field = fieldControl(name, settable, set);
  if (kind !== "slider") return field;
  // The field takes an exact number.
  const slider = sliderControl(name, settable, set, field.show);
  return { element: h("div", { class: "devices-number" }, slider.element, field.element), show: slider.show };
}
