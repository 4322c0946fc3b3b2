// The list of devices, which also shows the children of a device.

import { get, path } from "../../lib/api.js";
import { SEVERITIES, deviceLink, searchCondition } from "../../lib/devices.js";
import { fill, h } from "../../lib/dom.js";
import { searchBox, select } from "../../lib/form.js";
import { count } from "../../lib/format.js";
import { every } from "../../lib/live.js";
import { replaceQuery } from "../../lib/page.js";
import { DEVICES } from "../../lib/resources.js";
import { hasRole } from "../../lib/session.js";
import { PAGE_SIZE, pageFrom, pageQuery, pagedTable } from "../../lib/table.js";
import { card, emptyState, linkButton, pageHeader, showError, timeAgo } from "../../lib/ui.js";
import { followValues, valueSummary } from "../../lib/values.js";
import { areaHeading, statusBadges } from "./common.js";

/** @import { Child } from "../../lib/dom.js" */
/** @import { PageOfRows } from "../../lib/table.js" */

const REFRESH_MS = 10_000;

const HAS_ALARMS = Object.keys(SEVERITIES).map((name) => `c8y_ActiveAlarmsStatus.${name.toLowerCase()} gt 0`);
/** @type {[key: string, label: string, condition: string][]} */
const VIEWS = [
  ["", "All devices", ""],
  ["offline", "Offline", ""],
  ["alarms", "With open alarms", `(${HAS_ALARMS.join(" or ")})`],
  ["unavailable", "Overdue", "c8y_Availability.status eq 'UNAVAILABLE'"],
  ["objects", "With groups and parts", ""],
];

/**
 * Makes rows of managed objects. A row is a device with its managed `object`, which has the counts of alarms.
 * @param {any[]} objects
 * @param {AbortSignal} signal
 */
export async function rowsOfObjects(objects, signal) {
  const ids = objects.map(({ id }) => id).join();
  /** @type {any[]} */
  const devices = ids ? (await get(DEVICES, { ids, pageSize: PAGE_SIZE }, signal)).devices : [];
  const rows = [];
  for (const object of objects) {
    // The list lacks groups and parts, which can also have values.
    const device = devices.find(({ objectId }) => objectId === object.id) ??
      await get(DEVICES + path`/id:${object.id}`, { anyObject: true }, signal);
    rows.push({ ...device, object });
  }
  return rows;
}

/**
 * @param {any[]} devices
 * @param {AbortSignal} signal
 */
async function rowsOfDevices(devices, signal) {
  const ids = devices.map(({ objectId }) => objectId).join();
  const query = { ids, pageSize: PAGE_SIZE, withChildren: false };
  /** @type {any[]} */
  const objects = ids ? (await get("/inventory/managedObjects", query, signal)).managedObjects : [];
  const rows = devices.map((device) => ({ ...device, object: objects.find(({ id }) => id === device.objectId) }));
  // A device can be deleted between the two requests.
  return rows.filter(({ object }) => object);
}

/**
 * @param {(page: number) => Promise<PageOfRows<any>>} load
 * @param {() => Child} empty
 * @param {AbortSignal} signal
 * @param {() => boolean} [isByArea] Whether `load` sorts by area.
 */
export function deviceTable(load, empty, signal, isByArea = () => false) {
  const list = pagedTable({
    columns: [
      { title: "Name", cell: ({ object, area, hidden }) => [
        deviceLink(object),
        area && !isByArea() && h("small", { class: "detail" }, area),
        hidden && h("small", { class: "detail" }, "Hidden on Home"),
      ] },
      hasRole("MEASUREMENT_READ") &&
        { title: "Values", cell: (row) => h("div", { "data-values": row.objectId }, valueSummary(row)) },
      { title: "Status", cell: ({ object, online }) => {
        const badges = statusBadges(object, online);
        return badges.length > 0 && h("span", { class: "row nowrap" }, badges);
      } },
      { title: "Last seen", cell: (row) => h("div", { "data-seen": row.objectId }, timeAgo(row.lastSeen)) },
    ],
    load,
    empty,
    headingOf: (row, index, rows) => isByArea() && areaHeading(row, index, rows),
  });
  list.element.classList.add("devices-list");
  every(REFRESH_MS, signal, list.refresh);
  return list;
}

/** @param {import("../../lib/page.js").Page} page */
export async function renderDeviceList({ root, query, signal }) {
  let search = query.get("search") ?? "";
  const total = h("span", { class: "muted devices-total", role: "status" });
  const view = select("view", VIEWS.map(([key, label]) => [key, label]), query.get("view"), {
    "aria-label": "Show",
    onchange: () => applyFilter().catch(showError),
  });

  // The other views need the inventory's queries, which know no areas.
  const isByArea = () => ["", "offline"].includes(view.value);

  /** @param {number} page */
  async function readPage(page) {
    const offline = view.value === "offline";
    if (isByArea()) {
      const query = { search, offline, byArea: true, ...pageQuery(page) };
      const found = pageFrom(await get(DEVICES, query, signal), "devices");
      return { ...found, rows: await rowsOfDevices(found.rows, signal) };
    }
    const filter = [VIEWS[view.selectedIndex][2], search && searchCondition(search)].filter(Boolean).join(" and ");
    const parameters = { query: `${filter && `$filter=${filter} `}$orderby=name`, withChildren: false };
    const response = await get("/inventory/managedObjects", { ...parameters, ...pageQuery(page) }, signal);
    return { ...pageFrom(response, "managedObjects"), rows: await rowsOfObjects(response.managedObjects, signal) };
  }

  /**
   * @param {number} page
   * @returns {Promise<PageOfRows<any>>}
   */
  async function load(page) {
    const filter = view.value + search;
    const reading = readPage(page);
    await track(reading.then(({ rows }) => rows));
    const found = await reading;
    const text = count(found.total ?? 0, view.value === "objects" ? "object" : "device");
    if (filter === view.value + search && text !== total.textContent) total.textContent = text;
    return found;
  }

  /** @param {any[]} rows */
  function redraw(rows) {
    for (const row of rows) {
      list.element.querySelector(`[data-values="${row.objectId}"]`)?.replaceChildren(valueSummary(row));
      list.element.querySelector(`[data-seen="${row.objectId}"]`)?.replaceChildren(timeAgo(row.lastSeen));
    }
  }

  const empty = () => search || view.value
    ? emptyState("search", "No device matches")
    : emptyState("device", "No devices yet",
      "A device appears when an input decodes its first message, or when it connects with Cumulocity's protocols.", [
        hasRole("TIDEGATE_INPUT_ADMIN") && linkButton("Create an input", "#/workbench", { kind: "primary" }),
        hasRole("DEVICE_CONTROL_READ") && hasRole("DEVICE_CONTROL_ADMIN") &&
          linkButton("Register a device", "#/registrations"),
      ]);
  const list = deviceTable(load, empty, signal, isByArea);
  const track = followValues({}, signal, redraw, () => firstLoad.then(() => list.refresh()));

  function applyFilter(text = search) {
    search = text;
    replaceQuery({ search, view: view.value });
    return list.refresh(1);
  }

  const firstLoad = list.refresh();
  await firstLoad;
  fill(root,
    pageHeader("Devices", { description: "Everything that sends data to this gateway." }),
    card({},
      h("div", { class: "row" }, searchBox("Search by name, area or ID", applyFilter, search), view, total),
      list.element));
}
