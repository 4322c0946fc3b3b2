// NGSI-LD entities and subscriptions.

import { get, path, requestExactly } from "../lib/api.js";
import { fill, h, isolate } from "../lib/dom.js";
import { searchBox, select } from "../lib/form.js";
import { count, dateTime, shorten } from "../lib/format.js";
import { REFRESH_MS, every } from "../lib/live.js";
import { replaceQuery } from "../lib/page.js";
import { pageOf, pagedTable } from "../lib/table.js";
import {
  badge, card, code, codeBlock, emptyState, linkButton, pageHeader, row, showError, timeAgo,
} from "../lib/ui.js";
import { NGSI, loadPage, sectionHeader, shortName } from "./entities/common.js";
import { renderSubscription, renderSubscriptions } from "./entities/subscriptions.js";

/** @import { Page } from "../lib/page.js" */

const ENTITY_FIELDS = ["id", "type", "scope", "createdAt", "modifiedAt", "@context"];
/** Each kind of attribute has its value in one of these fields. */
const VALUE_FIELDS = ["value", "object", "languageMap", "vocab", "json", "valueList", "objectList"];
const ATTRIBUTE_FIELDS = [...VALUE_FIELDS, "type", "unitCode", "observedAt", "createdAt", "modifiedAt"];
const PREVIEW_ATTRIBUTES = 4;
/** The most common UN/CEFACT codes. */
const UNITS = new Map(Object.entries({
  CEL: "°C", FAH: "°F", KEL: "K", P1: "%", VLT: "V", AMP: "A", WTT: "W", KWT: "kW", KWH: "kWh", HTZ: "Hz", BAR: "bar",
  PAL: "Pa", A97: "hPa", MTR: "m", MTS: "m/s", KMH: "km/h", LTR: "l", KGM: "kg", SEC: "s", LUX: "lx",
}));

/**
 * One entry for each instance of each attribute.
 * @param {any} entity
 * @returns {{name: string, instance: any}[]}
 */
function attributesOf(entity) {
  return Object.entries(entity).filter(([name]) => !ENTITY_FIELDS.includes(name))
    .flatMap(([name, instances]) => [instances].flat().map((instance) => ({ name, instance })));
}

/** @param {string} id */
function entityLink(id) {
  return h("a", { href: path`#/entities/${id}` }, id);
}

/**
 * @param {any} instance An attribute, or a plain value such as a `datasetId`.
 * @param {number} maxChars
 */
function attributeValue(instance, maxChars) {
  const field = VALUE_FIELDS.find((name) => instance?.[name] !== undefined);
  const value = field ? instance[field] : instance;
  if (field === "object" && typeof value === "string") return entityLink(value);
  const plain = value?.type === "Point" ? value.coordinates ?? value : value?.["@value"] ?? value;
  const text = typeof plain === "string" ? plain : JSON.stringify(plain);
  const unit = instance?.unitCode;
  return h("span", null, isolate(shorten(text, maxChars)),
    unit && [" ", isolate(UNITS.get(unit) ?? unit)]);
}

/** @param {any} entity */
function typeBadges(entity) {
  return h("span", { class: "row entities-types" },
    [entity.type].flat().map((type) => badge(shortName(type), "info")));
}

/** @param {any} entity */
function attributePreview(entity) {
  const attributes = attributesOf(entity);
  const more = attributes.length - PREVIEW_ATTRIBUTES;
  return h("div", { class: "entities-preview" },
    attributes.slice(0, PREVIEW_ATTRIBUTES).map(({ name, instance }) =>
      h("span", null, h("span", { class: "muted" }, shortName(name)), " ", attributeValue(instance, 40))),
    more > 0 && h("span", { class: "muted" }, `and ${more} more`));
}

/** @param {Page} page */
async function renderEntities({ root, query, signal }) {
  /** @type {{typeList: string[]}} */
  const { typeList } = await get(`${NGSI}/types`, {}, signal);
  let search = query.get("search") ?? "";
  const wanted = query.get("type");
  const names = wanted && !typeList.includes(wanted) ? [wanted, ...typeList] : typeList;
  const type = select("type", [["", "All types"], ...names], wanted,
    { "aria-label": "Type", onchange: () => applyFilter().catch(showError) });
  const list = pagedTable({
    columns: [
      { title: "ID", cell: ({ id }) => entityLink(id) },
      { title: "Type", cell: typeBadges },
      { title: "Attributes", cell: attributePreview },
      { title: "Modified", cell: ({ modifiedAt }) => timeAgo(modifiedAt) },
    ],
    load(page) {
      const idPattern = search.replace(/[\\^$.*+?()[\]{}|]/g, "\\$&");
      // `local` allows a query without a type.
      return loadPage("entities", { type: type.value, idPattern, local: true, options: "sysAttrs" }, page, signal);
    },
    empty: () => search || type.value
      ? emptyState("search", "No entity matches", search && "The search is case-sensitive.")
      : emptyState("entity", "No entities yet", ["Clients create them at ", code(`${NGSI}/entities`),
        ". With the setting ", code("ngsi.mirror = true"), ", every device is also an entity."]),
  });

  function applyFilter(text = search) {
    search = text;
    replaceQuery({ type: type.value, search });
    return list.refresh(1);
  }

  await list.refresh();
  fill(root, sectionHeader("#/entities"), card({ class: "entities-list" },
    row(searchBox("Search by ID", applyFilter, search), type), list.element));
  every(2 * REFRESH_MS, signal, list.refresh);
}

/** @param {any} instance */
function subAttributes(instance) {
  return Object.entries(instance).filter(([name]) => !ATTRIBUTE_FIELDS.includes(name)).map(([name, value]) =>
    h("small", { class: "detail" }, isolate(shortName(name)), ": ", attributeValue(value, 100)));
}

/**
 * @param {Page} page
 * @param {string} id
 */
async function renderEntity({ root, signal }, id) {
  /** @type {any} */
  let entity;
  const [json, description] = [codeBlock(""), h("span")];
  const list = pagedTable({
    columns: [
      { title: "Attribute", cell: ({ name }) => h("strong", { title: name }, shortName(name)) },
      { title: "Value", cell: ({ instance }) => [attributeValue(instance, 500), subAttributes(instance)] },
      { title: "Kind", cell: ({ instance }) => h("span", { class: "muted nowrap" }, instance.type) },
      { title: "Updated", cell: ({ instance }) => timeAgo(instance.observedAt ?? instance.modifiedAt) },
    ],
    async load(page) {
      entity = await requestExactly("GET", NGSI + path`/entities/${id}`, { query: { options: "sysAttrs" }, signal });
      const block = codeBlock(entity);
      if (!block.isEqualNode(json)) fill(json, [...block.childNodes]);
      const attributes = attributesOf(entity);
      fill(description, `${count(attributes.length, "attribute")} · Created ${dateTime(entity.createdAt)}`);
      return pageOf(attributes, page);
    },
    empty: () => emptyState("entity", "No attributes"),
  });
  await list.refresh();
  const device = /^urn:ngsi-ld:ManagedObject:(\d+)$/.exec(id)?.[1];
  const actions = device && linkButton("Open the device", path`#/devices/${device}`, { icon: "device" });
  fill(root,
    pageHeader(id, { parent: ["NGSI-LD", "#/entities"], status: typeBadges(entity), description, actions }),
    card({ title: "Attributes", class: "entities-list" }, list.element),
    card({}, h("details", null, h("summary", null, "JSON"), json)));
  every(REFRESH_MS, signal, list.refresh);
}

/** @param {Page} page */
export async function render(page) {
  // An entity's id is a URI, so it cannot be `subscriptions`.
  const [, id, subscription] = page.segments;
  if (id === "subscriptions") return subscription ? renderSubscription(page, subscription) : renderSubscriptions(page);
  return id ? renderEntity(page, id) : renderEntities(page);
}
