// The page of one device.

import { ApiError, get, path, request } from "../../lib/api.js";
import { deleteButton } from "../../lib/delete-button.js";
import { deviceLink, deviceName } from "../../lib/devices.js";
import { fill, h, isolate } from "../../lib/dom.js";
import { field, formDialog, input } from "../../lib/form.js";
import { dateTime } from "../../lib/format.js";
import { REFRESH_MS, every, keepLoaded } from "../../lib/live.js";
import { navigate } from "../../lib/page.js";
import { DEVICES } from "../../lib/resources.js";
import { hasRole } from "../../lib/session.js";
import { pageFrom, pageQuery, pagedTable } from "../../lib/table.js";
import { button, card, codeBlock, disclosure, emptyState, facts, pageHeader, tabs, timeAgo } from "../../lib/ui.js";
import { followValues } from "../../lib/values.js";
import { alarmCard } from "./alarms.js";
import { jsonButton, modelOf, statusBadges, unusableList } from "./common.js";
import { controlCard } from "./controls.js";
import { desiredCard } from "./desired.js";
import { deviceTable, rowsOfObjects } from "./list.js";
import { operationCard } from "./operations.js";
import { removeValueButton } from "./removal.js";
import { replaceButton } from "./replacement.js";
import { settingsCard } from "./settings.js";
import { valueCards } from "./values.js";

/** @import { Child } from "../../lib/dom.js" */
/** @import { Page } from "../../lib/page.js" */

const MAX_LISTED_IDS = 20;
const STANDARD_FIELD =
  /^(id|self|name|type|owner|creationTime|lastUpdated|child(Devices|Assets|Additions)|(device|asset|addition)Parents)$/;
const GENERATED_TYPE = "c8y_GeneratedDeviceType";
/** The gateway gives these types to every device and ID that an input creates, so they say nothing. */
const DEFAULT_TYPES = [GENERATED_TYPE, "c8y_Serial"];
const CHILD_KINDS = { childDevices: "Child devices", childAssets: "Child assets", childAdditions: "Additions" };

/**
 * @param {Page} page
 * @param {any} device
 */
async function eventCard({ signal }, device) {
  const list = pagedTable({
    columns: [
      { title: "Event", cell: (event) => event.text },
      { title: "Type", cell: (event) => h("code", null, event.type) },
      { title: "Time", cell: (event) => timeAgo(event.time) },
      { title: "Actions", kind: "actions", cell: (event) => jsonButton("Event", event) },
    ],
    load: async (page) =>
      pageFrom(await get("/event/events", { source: device.id, ...pageQuery(page) }, signal), "events"),
    empty: () => emptyState("info", "No events", "Events are things that happened, such as a door that opened."),
  });
  await keepLoaded(list, signal);
  return card({}, list.element);
}

/** @param {string | undefined} type */
function ownType(type = "") {
  return DEFAULT_TYPES.includes(type) ? "" : type;
}

/** @param {any} device */
function childKinds(device) {
  return Object.entries(CHILD_KINDS).filter(([kind]) => device[kind]?.count > 0);
}

/**
 * @param {Page} page
 * @param {any} device
 */
function childCards({ signal }, device) {
  return Promise.all(childKinds(device).map(async ([kind, title]) => {
    async function load(/** @type {number} */ page) {
      const query = { withChildren: false, ...pageQuery(page) };
      const response = await get(path`/inventory/managedObjects/${device.id}/${kind}`, query, signal);
      const references = pageFrom(response, "references");
      const objects = references.rows.map((reference) => reference.managedObject);
      return { ...references, rows: await rowsOfObjects(objects, signal) };
    }
    const list = deviceTable(load, () => emptyState("device", "No children"), signal);
    await list.refresh();
    return card({ title }, list.element);
  }));
}

/**
 * @param {any} device
 * @param {any[]} externalIds
 */
function detailCards(device, externalIds) {
  // Clients can write any JSON into a fragment.
  const text = (/** @type {unknown[]} */ ...values) =>
    values.filter((value) => typeof value === "string" || typeof value === "number").join(" ");
  const { c8y_Hardware: hardware, c8y_Firmware: firmware, c8y_Position: position } = device;
  const interval = text(device.c8y_RequiredAvailability?.responseInterval);
  const lastMessage = text(device.c8y_Availability?.lastMessage);
  const ancestors = [device.deviceParents, device.assetParents, device.additionParents]
    .flatMap((parents) => parents?.references ?? []).slice(0, MAX_LISTED_IDS);
  const fragments = Object.entries(device).filter(([name]) => !STANDARD_FIELD.test(name));
  const lines = (/** @type {Child[]} */ items) => items.length > 0 && items.map((item) => h("div", null, item));
  return card({ title: "Identity" },
    facts([
      ["Number", h("code", null, device.id)],
      ["External IDs", lines(externalIds.map(({ type, externalId }) =>
        [h("code", null, externalId), " ", h("span", { class: "muted" }, ownType(type))]))],
      ["Type", ownType(device.type)],
      ["Owner", device.owner],
      ["Part of", lines(ancestors.map(({ managedObject }) => deviceLink(managedObject)))],
      ["Hardware", text(hardware?.manufacturer, hardware?.model, hardware?.revision)],
      ["Serial number", text(hardware?.serialNumber)],
      ["Firmware", text(firmware?.name, firmware?.version)],
      ["Position", text(position?.lat, position?.lng)],
      ["Availability", Number(interval) > 0 && `Must send every ${interval} min`],
      ["Last message", lastMessage && dateTime(lastMessage)],
      ["Created", dateTime(device.creationTime)],
      ["Updated", dateTime(device.lastUpdated)],
    ]),
    disclosure("Other stored fields", () => codeBlock(Object.fromEntries(fragments))));
}

/**
 * @param {Page} page
 * @param {any} device
 */
function deviceActions(page, device) {
  const target = DEVICES + path`/id:${device.id}`;
  const rename = () => formDialog("Rename the device", {
    submitText: "Save",
    async submit({ name }, close) {
      await request("PUT", target, { json: { name: name.trim() } });
      close();
      await page.reload();
    },
  }, field("Name", input("name", device.name, { required: true }), "Its ID stays the same."));
  return [
    button("Rename", rename),
    hasRole("IDENTITY_ADMIN") && replaceButton(page, device),
    deleteButton({
      what: `the device ${deviceName(device)}`,
      consequence: "Its values, history and alarms are deleted, but its settings stay. " +
        "An input can create it again at its next message, and its rules then switch it again.",
      target,
      checksRules: true,
      onDeleted: () => navigate("#/devices"),
    }),
  ];
}

/**
 * @param {Page} page
 * @param {string} id
 */
export async function renderDevice(page, id) {
  const { root, segments, signal } = page;
  if (!/^\d{1,18}$/.test(id)) throw new ApiError(404, "There is no such device. The address needs its number.");
  const target = path`/inventory/managedObjects/${id}`;
  const [device, identity] = await Promise.all([
    get(target, { withChildren: false, withChildrenCount: true, withParents: true }, signal),
    hasRole("IDENTITY_READ") && get(path`/identity/globalIds/${id}/externalIds`, {}, signal).catch(() => {}),
  ]);
  const externalIds = identity?.externalIds?.slice(0, MAX_LISTED_IDS) ?? [];
  const values = valueCards(page);
  const controls = controlCard(id, signal);
  const desired = desiredCard();
  // A device that an input has created takes commands instead.
  const takesOperations =
    device.type !== GENERATED_TYPE || "c8y_SupportedOperations" in device || segments[2] === "operations";

  /** @type {[title: string, isShown: boolean, content: () => Promise<Child> | Child][]} */
  const views = [
    ["Values", hasRole("MEASUREMENT_READ", "TIDEGATE_VALUE_SET"), () =>
      [unusableList(current), controls.element, desired.element, hasRole("MEASUREMENT_READ") && values.elements]],
    ["Alarms", hasRole("ALARM_READ"), () => alarmCard(page, id, refreshStatus)],
    ["Events", hasRole("EVENT_READ"), () => eventCard(page, device)],
    ["Operations", hasRole("DEVICE_CONTROL_READ") && takesOperations, () => operationCard(page, device)],
    ["Children", childKinds(device).length > 0, () => childCards(page, device)],
    ["Settings", hasRole("INVENTORY_ADMIN"), () => settingsCard(page, current)],
    ["Details", true, () => detailCards(device, externalIds)],
  ];
  const shown = views.filter(([, isShown]) => isShown);
  const [title, , content] = shown.find(([title]) => title.toLowerCase() === segments[2]) ?? shown[0];
  const address = (/** @type {string} */ title) => path`#/devices/${id}/${title.toLowerCase()}`;

  const status = h("span", { class: "row" });
  /** @param {any[]} devices */
  function showValues([current]) {
    if (title !== "Values") return;
    controls.update(current);
    desired.update(current);
    values.update(current);
  }
  const track = followValues({ device: `id:${id}` }, signal, showValues, refreshStatus);
  /** @returns {Promise<any>} */
  async function refreshStatus() {
    const reading = get(DEVICES + path`/id:${id}`, { anyObject: true }, signal).then((one) => [one]);
    const [[current], object] = await Promise.all([track(reading), get(target, { withChildren: false }, signal)]);
    fill(status, statusBadges(object, current.online));
    showValues([current]);
    await controls.refresh();
    return current;
  }
  const current = await refreshStatus();
  const type = modelOf(current) || ownType(device.type);
  const mayRemove = title === "Values" && hasRole("MEASUREMENT_READ") && hasRole("MEASUREMENT_ADMIN");
  fill(root,
    pageHeader(deviceName(device), {
      parent: ["Devices", "#/devices"],
      status,
      description: [...[current.area, type].map((text) => text && [isolate(text), " · "]),
        "ID ", h("code", null, current.id)],
      actions: [mayRemove && removeValueButton(page, id),
        hasRole("INVENTORY_ADMIN") && "c8y_IsDevice" in device && deviceActions(page, device)],
    }),
    tabs(shown.map(([title]) => [title, address(title)]), address(title)));
  root.append(h("div", { class: "stack" }, await content()));
  every(REFRESH_MS, signal, refreshStatus);
}
