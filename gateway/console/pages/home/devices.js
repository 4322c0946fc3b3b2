// The cards of the devices by area, one page at a time, below the pinned values.

import { get } from "../../lib/api.js";
import { h } from "../../lib/dom.js";
import { searchBox } from "../../lib/form.js";
import { count, number } from "../../lib/format.js";
import { every } from "../../lib/live.js";
import { replaceQuery } from "../../lib/page.js";
import { patch } from "../../lib/patch.js";
import { DEVICES } from "../../lib/resources.js";
import { hasRole } from "../../lib/session.js";
import { button, card, emptyState, linkButton } from "../../lib/ui.js";
import { followValues } from "../../lib/values.js";
import { areaHeading } from "../devices/common.js";
import { usersPath } from "../users/form.js";
import { loadOpenAlarms } from "./alarms.js";
import { deviceCard } from "./card.js";
import { pinnedCharts } from "./charts.js";
import { PINS, choosePins, pinnedSection } from "./pins.js";
import { readingView } from "./readings.js";

export const REFRESH_MS = 5000;
/** Fills rows of two, three and four cards. */
const PAGE_SIZE = 24;

/**
 * An import leaves users besides the first administrator.
 * @param {AbortSignal} signal
 */
async function shouldSuggestImport(signal) {
  return hasRole("USER_MANAGEMENT_ADMIN") && (await get(usersPath(), {}, signal)).users.length < 2;
}

/**
 * Returns a function that draws what stands in for an empty list.
 * @param {string} search
 * @param {AbortSignal} signal
 */
async function noDevices(search, signal) {
  if (search) return () => emptyState("search", "No device matches");
  /** @type {{devices: any[]}} */
  const { devices } = await get(DEVICES, {}, signal);
  if (devices.some(({ hidden }) => hidden)) {
    return () => emptyState("device", "All devices are hidden", "", linkButton("Show the devices", "#/devices"));
  }
  const suggestsImport = await shouldSuggestImport(signal);
  return () => emptyState("device", "No devices yet", [
    "Devices appear here with their values and switches, once an input reads their messages. ",
    hasRole("TIDEGATE_INPUT_ADMIN")
      ? "Those that announce themselves need only one click."
      : "An administrator can add one.",
    suggestsImport && [" To take over the logins of a Mosquitto broker, run ",
      h("code", { class: "nowrap" }, "tidegate import mosquitto"), "."],
  ]);
}

/**
 * Loads the pins and a page of devices. `devices` also has the pinned ones of other pages.
 * @param {string} search
 * @param {number} currentPage
 * @param {AbortSignal} signal
 */
async function loadSite(search, currentPage, signal) {
  // A search also finds hidden devices.
  const filter = { search, visible: !search, byArea: true };
  /** @type {[{pins: import("./pins.js").Pin[]}, {devices: any[], statistics: any}, {alarms: any[]}]} */
  const [{ pins }, { devices: listed, statistics }, { alarms }] = await Promise.all([
    get(PINS, {}, signal),
    get(DEVICES, { ...filter, currentPage, pageSize: PAGE_SIZE, withTotalElements: true }, signal),
    loadOpenAlarms(signal),
  ]);
  const ids = pins.map(({ objectId }) => objectId).filter((id) => !listed.some(({ objectId }) => objectId === id));
  const others = ids.length > 0 ? (await get(DEVICES, { ids: ids.join(), pageSize: ids.length }, signal)).devices : [];
  const empty = listed.length === 0 && await noDevices(search, signal);
  return { pins, listed, alarms, devices: [...listed, ...others], total: statistics.totalElements, empty };
}

/** @param {import("../../lib/page.js").Page} page */
export async function deviceSections({ query, signal }) {
  let search = query.get("search") ?? "";
  let page = 1;
  let lastRequest = 0;
  /** @type {Awaited<ReturnType<typeof loadSite>>} */
  let site = { pins: [], listed: [], alarms: [], devices: [], total: 0, empty: false };
  const show = readingView(signal, draw);
  const pinned = pinnedSection(signal, show, draw, refresh);
  const heading = h("h2");
  const toolbar = h("div", { class: "card-header home-toolbar" }, heading, searchBox("Find a device", (text) => {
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
    /** @type {{title: string | false, cards: HTMLElement[]}[]} */
    const groups = [];
    site.listed.forEach((device, index, devices) => {
      const title = areaHeading(device, index, devices);
      if (title || index === 0) groups.push({ title, cards: [] });
      const alarms = site.alarms.filter(({ source }) => source.id === device.objectId);
      groups.at(-1)?.cards.push(deviceCard(device, show, choose(device.objectId), alarms));
    });
    pinned.draw(site.pins, site.devices);
    toolbar.hidden = site.total === 0 && !search;
    // The first heading shares its row with the search.
    patch(heading, groups[0]?.title || count(site.total, "device"));
    patch(list,
      groups.map(({ title, cards }, index) =>
        [index > 0 && h("h2", null, title), h("ul", { class: "plain home-grid" }, cards)]),
      site.empty && card({}, site.empty()),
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
