// The list of devices, which also shows the children of a device.

import { get } from "../../lib/api.js";
import { SEVERITIES, deviceLink, searchCondition } from "../../lib/devices.js";
import { fill, h } from "../../lib/dom.js";
import { searchBox, select } from "../../lib/form.js";
import { count } from "../../lib/format.js";
import { every } from "../../lib/live.js";
import { replaceQuery } from "../../lib/page.js";
import { hasRole } from "../../lib/session.js";
import { pageFrom, pageQuery, pagedTable } from "../../lib/table.js";
import { card, emptyState, linkButton, pageHeader, showError, timeAgo } from "../../lib/ui.js";
import { alarmBadges, availabilityBadge, sectionTabs } from "./common.js";

/** @import { Child } from "../../lib/dom.js" */
/** @import { PageOfRows } from "../../lib/table.js" */

const REFRESH_MS = 15_000;
const PARALLEL_REQUESTS = 3;

const IS_DEVICE = "has(c8y_IsDevice)";
const HAS_ALARMS = Object.keys(SEVERITIES).map((name) => `c8y_ActiveAlarmsStatus.${name.toLowerCase()} gt 0`);
/** @type {[key: string, label: string, condition: string][]} */
const VIEWS = [
  ["", "All devices", IS_DEVICE],
  ["alarms", "With open alarms", `(${HAS_ALARMS.join(" or ")})`],
  ["unavailable", "Unavailable", "c8y_Availability.status eq 'UNAVAILABLE'"],
  ["objects", "All managed objects", ""],
];

/**
 * A paged table of managed objects.
 * @param {(page: number) => Promise<PageOfRows<any>>} load
 * @param {() => Child} empty
 * @param {AbortSignal} signal
 */
export function deviceTable(load, empty, signal) {
  /** @type {Map<string, string | null>} The time of each device's newest measurement. */
  const times = new Map();
  /** @type {any[]} */
  let pending = [];
  let runningRequests = 0;
  const timeCell = (/** @type {string | null | undefined} */ time) =>
    time ? timeAgo(time) : h("span", { class: "muted nowrap" }, time === null ? "None" : "–");

  // Only monitored devices record their last message. The others on this page are looked up after it is shown.
  async function lookUpTimes() {
    runningRequests++;
    for (let device; !signal.aborted && (device = pending.shift()); ) {
      const query = { source: device.id, pageSize: 1 };
      const response = await get("/measurement/measurements", query, signal).catch(() => {});
      if (!response) break;
      times.set(device.id, response.measurements[0]?.time ?? null);
      const cell = list.element.querySelector(`[data-device="${device.id}"]`);
      if (cell) fill(cell, timeCell(times.get(device.id)));
    }
    runningRequests--;
  }

  const list = pagedTable({
    columns: [
      { title: "Name", cell: deviceLink },
      { title: "Type", cell: (device) => h("span", { class: "muted" }, device.type ?? "–") },
      { title: "Status", cell: (device) => {
        const badges = [availabilityBadge(device), ...alarmBadges(device)];
        return badges.some(Boolean) && h("span", { class: "row" }, badges);
      } },
      { title: "Last data", cell: ({ id, c8y_Availability }) =>
        h("span", { "data-device": id }, timeCell(c8y_Availability?.lastMessage ?? times.get(id))) },
    ],
    async load(page) {
      const result = await load(page);
      if (hasRole("MEASUREMENT_READ")) {
        pending = result.rows.filter((device) => !device.c8y_Availability?.lastMessage);
        for (let started = runningRequests; started < PARALLEL_REQUESTS; started++) void lookUpTimes();
      }
      return result;
    },
    empty,
  });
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

  function condition() {
    return [VIEWS[view.selectedIndex][2], search && searchCondition(search)].filter(Boolean).join(" and ");
  }

  async function load(/** @type {number} */ page) {
    const filter = condition();
    const parameters = { query: `${filter && `$filter=${filter} `}$orderby=name`, withChildren: false };
    const response = await get("/inventory/managedObjects", { ...parameters, ...pageQuery(page) }, signal);
    const text = count(response.statistics.totalElements, view.value === "objects" ? "object" : "device");
    if (filter === condition() && text !== total.textContent) total.textContent = text;
    return pageFrom(response, "managedObjects");
  }

  const empty = () => search || view.value
    ? emptyState("search", "No device matches", search && "Search for a part of a name, or for a whole external ID.")
    : emptyState("device", "No devices yet",
      "A device appears when an input decodes its first message, or when it connects with Cumulocity's protocols.", [
        hasRole("TIDEGATE_INPUT_ADMIN") && linkButton("Create an input", "#/workbench", { kind: "primary" }),
        hasRole("DEVICE_CONTROL_READ") && hasRole("DEVICE_CONTROL_ADMIN") &&
          linkButton("Register a device", "#/devices/registrations"),
      ]);
  const list = deviceTable(load, empty, signal);

  function applyFilter(text = search) {
    search = text;
    replaceQuery({ search, view: view.value });
    return list.refresh(1);
  }

  await list.refresh();
  fill(root,
    pageHeader("Devices", { description: "Everything that sends data to this gateway." }),
    sectionTabs("#/devices"),
    card({},
      h("div", { class: "row" }, searchBox("Search by name or external ID", applyFilter, search), view, total),
      list.element));
}
