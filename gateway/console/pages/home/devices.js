// The cards of the devices, one page at a time, below the pinned values.

import { get, path } from "../../lib/api.js";
import { deviceLink, deviceName } from "../../lib/devices.js";
import { h } from "../../lib/dom.js";
import { searchBox } from "../../lib/form.js";
import { count, number } from "../../lib/format.js";
import { every } from "../../lib/live.js";
import { replaceQuery } from "../../lib/page.js";
import { patch } from "../../lib/patch.js";
import { DEVICES } from "../../lib/resources.js";
import { hasRole } from "../../lib/session.js";
import { badge, button, card, emptyState, timeAgo } from "../../lib/ui.js";
import { followValues } from "../../lib/values.js";
import { modelOf } from "../devices/common.js";
import { usersPath } from "../users/form.js";
import { pinnedCharts } from "./charts.js";
import { PINS, choosePins, pinnedSection } from "./pins.js";
import { readingView, readingsOf } from "./readings.js";

export const REFRESH_MS = 5000;
/** Fills rows of two, three and four cards. */
const PAGE_SIZE = 24;
/** A card has this many values, and as many switches. */
const MAX_MAIN = 4;
const MAX_DIAGNOSTIC = 8;
const LOW_BATTERY_PERCENT = 15;

/**
 * @param {any} device
 * @param {import("./readings.js").ShowReading} show
 * @param {() => void} choose Opens the choice of pins.
 */
function deviceCard(device, show, choose) {
  const readings = readingsOf(device);
  const all = readings.filter(({ hidden }) => !hidden);
  const subtitle = [device.area, modelOf(device)].filter(Boolean).join(" · ");
  const main = all.filter(({ isDiagnostic }) => !isDiagnostic);
  const shown = [false, true].flatMap((kind) => main.filter(({ isSwitch }) => isSwitch === kind).slice(0, MAX_MAIN));
  const diagnostic = all.filter(({ isDiagnostic }) => isDiagnostic).slice(0, MAX_DIAGNOSTIC);
  const rest = all.length - shown.length - diagnostic.length;
  const isOffline = device.online === false;
  const hasLowBattery = readings.some(({ name, unit, value }) =>
    /battery/i.test(name) && unit === "%" && Number(value) <= LOW_BATTERY_PERCENT);
  return h("li", { class: `card home-device ${isOffline ? "home-offline" : ""}`, "data-key": device.objectId },
    h("header", null,
      h("div", null, h("h3", null, deviceLink(device)), h("small", { class: "muted truncate" }, subtitle)),
      isOffline ? badge("Offline", "bad") : hasLowBattery && badge("Low battery", "warning"),
      all.length > 0 && hasRole("INVENTORY_ADMIN") &&
        button("", choose, { icon: "pin", kind: "quiet", label: `Pin values of ${deviceName(device)}` })),
    h("div", { class: "home-values" }, shown.map((reading) => show(device, reading)),
      readings.length === 0 && h("p", { class: "muted" }, device.values ? "No values yet" : "Your roles hide values")),
    h("footer", { class: "muted" },
      h("small", null, rest > 0 && h("a", { href: path`#/devices/${device.objectId}` }, `${number(rest)} more`), " ",
        device.lastSeen ? timeAgo(device.lastSeen) : all.some(({ retained }) => retained) && "Last known"),
      diagnostic.length > 0 && h("details", null,
        h("summary", null, "Diagnostics"), diagnostic.map((reading) => show(device, reading)))));
}

/**
 * An import leaves users besides the first administrator.
 * @param {AbortSignal} signal
 */
async function shouldSuggestImport(signal) {
  return hasRole("USER_MANAGEMENT_ADMIN") && (await get(usersPath(), {}, signal)).users.length < 2;
}

/**
 * @param {string} search
 * @param {boolean} suggestsImport
 */
function noDevices(search, suggestsImport) {
  return card({}, search ? emptyState("search", "No device matches") : emptyState("device", "No devices yet", [
    "Devices appear here with their values and switches, once an input reads their messages. ",
    hasRole("TIDEGATE_INPUT_ADMIN")
      ? "Those that announce themselves need only one click."
      : "An administrator can add one.",
    suggestsImport && [" To take over the logins of a Mosquitto broker, run ",
      h("code", { class: "nowrap" }, "tidegate import mosquitto"), "."],
  ]));
}

/**
 * Loads the pins and a page of devices. `devices` also has the pinned ones of other pages.
 * @param {string} search
 * @param {number} currentPage
 * @param {AbortSignal} signal
 */
async function loadSite(search, currentPage, signal) {
  /** @type {[{pins: import("./pins.js").Pin[]}, {devices: any[], statistics: any}]} */
  const [{ pins }, { devices: listed, statistics }] = await Promise.all([
    get(PINS, {}, signal),
    get(DEVICES, { search, currentPage, pageSize: PAGE_SIZE, withTotalElements: true }, signal),
  ]);
  const ids = pins.map(({ objectId }) => objectId).filter((id) => !listed.some(({ objectId }) => objectId === id));
  const others = ids.length > 0 ? (await get(DEVICES, { ids: ids.join(), pageSize: ids.length }, signal)).devices : [];
  const suggestsImport = listed.length === 0 && await shouldSuggestImport(signal);
  return { pins, listed, devices: [...listed, ...others], total: statistics.totalElements, suggestsImport };
}

/** @param {import("../../lib/page.js").Page} page */
export async function deviceSections({ query, signal }) {
  let search = query.get("search") ?? "";
  let page = 1;
  let lastRequest = 0;
  /** @type {Awaited<ReturnType<typeof loadSite>>} */
  let site = { pins: [], listed: [], devices: [], total: 0, suggestsImport: false };
  const show = readingView(signal, draw);
  const pinned = pinnedSection(signal, show, draw, refresh);
  const heading = h("h2");
  const toolbar = h("div", { class: "card-header" }, heading, searchBox("Find a device", (text) => {
    search = text;
    page = 1;
    replaceQuery({ search });
    return refresh();
  }, search));
  const list = h("div", { class: "stack" });
  const track = followValues({}, signal, draw, () => firstLoad.then(refresh));

  /**
   * @param {string} text
   * @param {number} by
   * @param {boolean} disabled
   */
  function pageButton(text, by, disabled) {
    return Object.assign(button(text, async () => {
      page = Math.max(page + by, 1);
      await refresh();
      toolbar.scrollIntoView({ block: "center" });
    }), { disabled });
  }

  function draw() {
    const pageCount = Math.ceil(site.total / PAGE_SIZE);
    // `patch` keeps the first listener of a button, so it must look up the current device.
    const choose = (/** @type {string} */ id) => () =>
      choosePins(site.listed.find(({ objectId }) => objectId === id), site.pins, refresh);
    const cards = site.listed.map((device) => deviceCard(device, show, choose(device.objectId)));
    pinned.draw(site.pins, site.devices);
    toolbar.hidden = site.total === 0 && !search;
    patch(heading, count(site.total, "device"));
    patch(list,
      cards.length > 0 ? h("ul", { class: "plain home-grid" }, cards) : noDevices(search, site.suggestsImport),
      pageCount > 1 && h("div", { class: "row end" }, `Page ${number(page)} of ${number(pageCount)}`,
        pageButton("Previous", -1, page === 1), pageButton("Next", 1, page >= pageCount)));
  }

  /** @returns {Promise<void>} */
  async function refresh() {
    const current = ++lastRequest;
    const loading = loadSite(search, page, signal);
    await track(loading.then(({ devices }) => devices));
    if (current !== lastRequest) return;
    site = await loading;
    if (site.listed.length > 0 || page === 1) return draw();
    page = 1;
    return refresh();
  }

  const firstLoad = refresh();
  const [charts] = await Promise.all([hasRole("MEASUREMENT_READ") && pinnedCharts(signal), firstLoad]);
  every(REFRESH_MS, signal, refresh);
  return [pinned.element, charts, toolbar, list];
}
