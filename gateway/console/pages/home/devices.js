// The cards of the devices by area and site, one page at a time. Home has them below the pinned values, and a site's
// page has those of its own devices.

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
import { usersPath } from "../users/form.js";
import { loadAlarmCounts } from "./alarms.js";
import { deviceCard } from "./card.js";
import { pinnedCharts } from "./charts.js";
import { groupByArea, groupBySite, isEmptyGatewayObject, siteGroupView } from "./groups.js";
import { PINS, choosePins, pinnedSection } from "./pins.js";
import { readingView } from "./readings.js";

/**
 * @typedef {object} Scope Home sets `loadSites`, and a site's page sets `deviceIds`.
 * @property {import("../../lib/sites.js").LoadSites} [loadSites]
 * @property {() => string[]} [deviceIds]
 */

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
 * @param {boolean} isOfSite
 * @param {AbortSignal} signal
 */
async function noDevices(search, isOfSite, signal) {
  if (search) return () => emptyState("search", "No device matches");
  if (isOfSite) return () => emptyState("device", "No devices to show", "They appear once the site sends their data.");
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
 * @param {string} search
 * @param {number} currentPage
 * @param {string[] | undefined} ids The only devices to select from.
 * @param {AbortSignal} signal
 * @returns {Promise<{devices: any[], statistics: any}>}
 */
async function loadDevices(search, currentPage, ids, signal) {
  if (ids?.length === 0) return { devices: [], statistics: { totalElements: 0 } };
  // A search also finds hidden devices.
  const filter = { search, visible: !search, byArea: true, ids: ids?.join() };
  return get(DEVICES, { ...filter, currentPage, pageSize: PAGE_SIZE, withTotalElements: true }, signal);
}

/**
 * Loads the pins and a page of devices. On Home, `devices` also has the pinned ones of other pages.
 * @param {string} search
 * @param {number} currentPage
 * @param {Scope} scope
 * @param {AbortSignal} signal
 */
async function loadContent(search, currentPage, { loadSites, deviceIds }, signal) {
  /** @type {Promise<{pins: import("./pins.js").Pin[]}>} */
  const loadingPins = get(PINS, {}, signal);
  const [{ pins }, { devices: listed, statistics }, sites] =
    await Promise.all([loadingPins, loadDevices(search, currentPage, deviceIds?.(), signal), loadSites?.()]);
  const pinnedIds = deviceIds ? [] : pins.map(({ objectId }) => objectId);
  const ids = pinnedIds.filter((id) => !listed.some(({ objectId }) => objectId === id));
  const [others, alarms] = await Promise.all([
    ids.length > 0 ? get(DEVICES, { ids: ids.join(), pageSize: ids.length }, signal) : { devices: [] },
    loadAlarmCounts(listed, signal),
  ]);
  const empty = listed.length === 0 && await noDevices(search, Boolean(deviceIds), signal);
  const devices = [...listed, ...others.devices];
  return { pins, listed, alarms, sites, devices, total: statistics.totalElements, empty };
}

/**
 * @param {import("../../lib/page.js").Page} page
 * @param {Scope} scope
 */
export async function deviceSections({ query, signal }, scope) {
  const isHome = !scope.deviceIds;
  let search = query.get("search") ?? "";
  let page = 1;
  let lastRequest = 0;
  /** @type {Awaited<ReturnType<typeof loadContent>>} */
  let content = { pins: [], listed: [], alarms: new Map(), sites: undefined, devices: [], total: 0, empty: false };
  const show = readingView(signal, draw);
  const pinned = isHome ? pinnedSection(signal, show, draw, refresh) : undefined;
  const siteGroup = siteGroupView(draw);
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

  // Like hidden devices, the objects that stand for gateways are found by a search.
  const hasCard = (/** @type {any} */ device) => Boolean(search) || !isEmptyGatewayObject(device);

  /** @param {any[]} devices */
  function cardGrid(devices) {
    // `patch` keeps the first listener of a button, so it must look up the current device.
    const choose = (/** @type {string} */ id) => () =>
      choosePins(content.listed.find(({ objectId }) => objectId === id), content.pins, refresh);
    return h("ul", { class: "plain home-grid" }, devices.filter(hasCard).map((device) =>
      deviceCard(device, show, choose(device.objectId), content.alarms.get(device.objectId))));
  }

  /**
   * @param {import("./groups.js").Group} group
   * @param {number} index
   * @param {import("./groups.js").Group[]} groups
   */
  function drawGroup({ title, isSite, devices }, index, groups) {
    if (!isSite || !title) return [index > 0 && h("h2", null, title), cardGrid(devices)];
    const site = content.sites?.get(title);
    const onThisPage = devices.reduce((sum, { objectId }) => sum + (content.alarms.get(objectId)?.total ?? 0), 0);
    const openAlarms = site?.openAlarms ?? onThisPage;
    const isOneOfMany = groups.length > 1 && !search;
    return siteGroup(title, { site, openAlarms, isOneOfMany, cards: () => cardGrid(devices) });
  }

  /** @param {import("./groups.js").Group[]} groups */
  function firstHeading([first]) {
    if (!first?.isSite && first?.title) return first.title;
    if (first?.isSite) return content.sites && !search ? count(content.sites.size, "site") : "Sites";
    // A site's total would include the objects that get no card.
    return isHome ? count(content.total, "device") : "Devices";
  }

  function draw() {
    const pageCount = Math.ceil(content.total / PAGE_SIZE);
    const groups = isHome ? groupBySite(content.listed, content.sites) : groupByArea(content.listed.filter(hasCard));
    pinned?.draw(content.pins, content.devices);
    toolbar.hidden = content.total === 0 && !search;
    // The first heading shares its row with the search.
    patch(heading, firstHeading(groups));
    patch(list,
      groups.map(drawGroup),
      content.empty && card({}, content.empty()),
      pageCount > 1 && h("div", { class: "row end" }, `Page ${number(page)} of ${number(pageCount)}`,
        pageButton("Previous", -1, page === 1), pageButton("Next", 1, page >= pageCount)));
  }

  /** @returns {Promise<void>} */
  async function refresh() {
    const current = ++lastRequest;
    const loading = loadContent(search, page, scope, signal);
    await track(loading.then(({ devices }) => devices));
    if (current !== lastRequest) return;
    content = await loading;
    if (content.listed.length > 0 || page === 1) return draw();
    page = 1;
    return refresh();
  }

  const firstLoad = refresh();
  const [charts] = await Promise.all([isHome && hasRole("MEASUREMENT_READ") && pinnedCharts(signal), firstLoad]);
  every(REFRESH_MS, signal, refresh);
  return [pinned?.element, charts, toolbar, list];
}
