// What the NGSI-LD pages share. They send plain JSON and no context, so names outside the core context are full URIs.

import { get } from "../../lib/api.js";
import { PAGE_SIZE } from "../../lib/table.js";
import { pageHeader, tabs } from "../../lib/ui.js";

export const NGSI = "/ngsi-ld/v1";

/**
 * The last part of a name that is a URI.
 * @param {string} name
 */
export function shortName(name) {
  return name.split(/[/#]/).pop() || name;
}

/**
 * Reads one row more than a page has, because a count would make the gateway read every match.
 * @param {"entities" | "subscriptions"} collection
 * @param {Record<string, string | boolean>} query
 * @param {number} page
 * @param {AbortSignal} signal
 * @returns {Promise<import("../../lib/table.js").PageOfRows<any>>}
 */
export async function loadPage(collection, query, page, signal) {
  const paging = { limit: PAGE_SIZE + 1, offset: (page - 1) * PAGE_SIZE };
  const rows = await get(`${NGSI}/${collection}`, { ...query, ...paging }, signal);
  return { rows: rows.slice(0, PAGE_SIZE), hasMore: rows.length > PAGE_SIZE };
}

/** @param {string} currentHref */
export function sectionHeader(currentHref) {
  return [
    pageHeader("NGSI-LD", { description: "The current state of things, and who is notified when it changes." }),
    tabs([["Entities", "#/entities"], ["Subscriptions", "#/entities/subscriptions"]], currentHref),
  ];
}
