// The pinned values. Buttons arrange them, because dragging suits neither a keyboard nor a page that scrolls by touch.

import { get, request } from "../../lib/api.js";
import { SIZE, linePaths } from "../../lib/chart/shapes.js";
import { deviceLink, deviceName } from "../../lib/devices.js";
import { h, svg } from "../../lib/dom.js";
import { formDialog } from "../../lib/form.js";
import { queryHistory } from "../../lib/history/load.js";
import { LINE_AGGREGATES, linePoints, rowsOf } from "../../lib/history/series.js";
import { chartAddress, joinKey } from "../../lib/history/spec.js";
import { patch } from "../../lib/patch.js";
import { hasRole } from "../../lib/session.js";
import { badge, button } from "../../lib/ui.js";
import { ageOf, describedValue } from "../../lib/values.js";
import { readingsOf, toReading } from "./readings.js";

/** @typedef {{device: string, objectId: string, value: string}} Pin */

export const PINS = "/tidegate/v1/pins";
/** The gateway reads every measurement of a trend, so there are few, and they are rarely refreshed. */
const MAX_TRENDS = 12;
const TREND_REFRESH_MS = 120_000;
const TREND_QUERY = { from: "3h", step: "1m", aggregate: LINE_AGGREGATES };

/** @param {Pin} pin */
const keyOf = ({ objectId, value }) => `${objectId}/${value}`;

/** @type {Promise<unknown>} */
let lastChange = Promise.resolve();

/**
 * Changes run in order, and each on the stored list, which another user may have changed since it was shown.
 * @param {(pins: Pin[]) => Pin[]} change
 */
function changePins(change) {
  const run = async () => request("PUT", PINS, { json: { pins: change((await get(PINS)).pins) } });
  lastChange = lastChange.then(run, run);
  return lastChange;
}

/**
 * @param {any} device
 * @param {Pin[]} pinned
 * @param {() => Promise<unknown>} refresh
 */
export function choosePins(device, pinned, refresh) {
  const choices = readingsOf(device).map(({ name, label }) => {
    const pin = { device: `id:${device.objectId}`, objectId: device.objectId, value: name };
    const box = h("input", { type: "checkbox", checked: pinned.map(keyOf).includes(keyOf(pin)) });
    return { pin, box, label };
  });
  formDialog(`Pin values of ${deviceName(device)}`, {
    submitText: "Save",
    async submit(_, close) {
      const changed = choices.filter(({ box }) => box.checked !== box.defaultChecked);
      const isKept = (/** @type {Pin} */ other) => changed.every(({ pin }) => keyOf(pin) !== keyOf(other));
      const added = changed.filter(({ box }) => box.checked).map(({ pin }) => pin);
      await changePins((pins) => [...pins.filter(isKept), ...added]);
      await refresh();
      close();
    },
  }, h("div", { class: "fields" }, choices.map(({ box, label }) => h("label", { class: "checkbox" }, box, label))));
}

/**
 * @param {Pin} pin
 * @param {string} title
 * @param {() => Promise<unknown>} refresh
 */
function arrangeButtons(pin, title, refresh) {
  /** @param {number} [by] Without it, the pin is removed. */
  const move = (by) => () => changePins((pins) => {
    const index = pins.map(keyOf).indexOf(keyOf(pin));
    const moved = index < 0 ? [] : pins.splice(index, 1);
    if (by) pins.splice(Math.max(index + by, 0), 0, ...moved);
    return pins;
  }).then(refresh);
  return h("div", { class: "home-arrange", "data-key": "arrange" },
    button("", move(-1), { icon: "chevron", label: `Move ${title} earlier` }),
    button("", move(1), { icon: "chevron", label: `Move ${title} later` }),
    button("", move(), { icon: "close", label: `Unpin ${title}` }));
}

/**
 * Returns the paths of a line that fills its tile, or nothing if there are too few readings.
 * @param {any} device
 * @param {string} name
 * @param {AbortSignal} signal
 */
async function loadTrend(device, name, signal) {
  const response = await queryHistory([{ device, reading: describedValue(device, name) }], TREND_QUERY, signal);
  const points = linePoints(rowsOf(response, 0));
  /** @type {(numbers: number[], from: number, to: number) => (number: number) => string} */
  const scale = (numbers, from, to) => {
    const [low, high] = [Math.min(...numbers), Math.max(...numbers)];
    return (number) => (from + (to - from) * (high > low ? (number - low) / (high - low) : 0.5)).toFixed(1);
  };
  const { quality } = describedValue(device, name);
  // The line of a value that no longer holds must end before the right edge.
  const x = scale([...points.map(([time]) => time), ...(quality ? [Date.now()] : [])], 0, SIZE);
  const y = scale(points.flatMap(([, value]) => value ?? []), 0.8 * SIZE, 0);
  return points.length > 2 ? linePaths({ name, points }, { x, y }) : undefined;
}

/**
 * @param {AbortSignal} signal
 * @param {import("./readings.js").ShowReading} show
 * @param {() => void} redraw
 * @param {() => Promise<unknown>} refresh
 */
export function pinnedSection(signal, show, redraw, refresh) {
  const element = h("section", { class: "stack", "aria-label": "Pinned" });
  /** @type {Map<string, {due: number, paths?: {line: string, area: string}}>} */
  const trends = new Map();
  let isArranging = false;

  /**
   * @param {Pin} pin
   * @param {any} device
   * @param {string} title
   */
  function trendOf(pin, device, title) {
    const trend = trends.get(keyOf(pin)) ?? { due: 0 };
    trends.set(keyOf(pin), trend);
    if (trend.due < Date.now()) {
      trend.due = Date.now() + TREND_REFRESH_MS;
      // The value is useful without its trend.
      loadTrend(device, pin.value, signal).then((paths) => (trend.paths = paths)).then(redraw, () => {});
    }
    const href = chartAddress({ values: [joinKey(device.id, pin.value)] });
    return trend.paths && h("a", { class: "home-trend", href, "aria-label": `Chart of ${title}` },
      svg("svg", { viewBox: `0 0 ${SIZE} ${SIZE}`, preserveAspectRatio: "none", "aria-hidden": "true" },
        svg("path", { class: "chart-area", d: trend.paths.area }),
        svg("path", { class: "chart-line", d: trend.paths.line })));
  }

  /**
   * @param {Pin} pin
   * @param {number} index
   * @param {any} device
   */
  function tile(pin, index, device) {
    const reading = toReading(device, describedValue(device, pin.value));
    const title = `${deviceName(device)}: ${reading.label}`;
    const hasTrend = typeof reading.value === "number" && index < MAX_TRENDS;
    return h("li", { class: `card series-${index % 4}`, "data-key": keyOf(pin) },
      h("div", { class: "card-header" }, h("h3", null, deviceLink(device)),
        device.online === false ? badge("Offline", "bad") : h("small", { class: "muted" }, ageOf(reading))),
      show(device, reading),
      isArranging ? arrangeButtons(pin, title, refresh) : hasTrend && trendOf(pin, device, title));
  }

  function toggle() {
    isArranging = !isArranging;
    redraw();
  }

  /**
   * @param {Pin[]} pins
   * @param {any[]} devices
   */
  function draw(pins, devices) {
    element.hidden = pins.length === 0;
    isArranging &&= !element.hidden;
    patch(element,
      h("div", { class: "card-header" }, h("h2", null, "Pinned"),
        hasRole("INVENTORY_ADMIN") && button(isArranging ? "Done" : "Arrange", toggle, { small: true })),
      h("ul", { class: "plain home-grid home-pins" }, pins.map((pin, index) => {
        const device = devices.find(({ objectId }) => objectId === pin.objectId);
        return device && tile(pin, index, device);
      })));
  }

  return { element, draw };
}
