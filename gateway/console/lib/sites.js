// The sites of a central gateway, as Home and the pages about sites describe them.

import { get, path } from "./api.js";
import { capitalize, count } from "./format.js";
import { link, mayOpen } from "./links.js";
import { badge } from "./ui.js";

/** @import { Tone } from "./ui.js" */
/**
 * @typedef {object} Report
 * @property {string} version
 * @property {string} [setupHash]
 * @property {number} problemCount
 * @property {string[]} problems
 * @property {number} [diskPercent]
 * @property {number} backlogMessages
 * @property {{summary: string, cause?: string, remedy: string}[]} [details] Absent in the list of sites, and
 *   if there is no problem.
 * @property {{localEdits?: string[], leftovers?: string[], warnings?: string[]}} [revisions]
 */
/** @typedef {{running?: number, wanted?: number, state: string, reasons: string[]}} Revision */
/**
 * @typedef {object} Site
 * @property {string} name
 * @property {string} state
 * @property {string} [lastSeen]
 * @property {string} [refusal]
 * @property {boolean} isFilling
 * @property {boolean} hasConflict Whether several gateways have used its key in the last 15 minutes.
 * @property {boolean} isKeyShared Whether they still do.
 * @property {number} openAlarms
 * @property {number} storedBytes
 * @property {number} maxBytes
 * @property {Report} [report]
 * @property {Revision} [revision]
 */
/** @typedef {() => Promise<Map<string, Site> | undefined>} LoadSites `undefined` if the user may not list them. */

export const SITES = "/tidegate/v1/sites";
/** At the centre, a device's address is its site's name, this separator, and its address at the site. */
export const SITE_SEPARATOR = ":device:";

/** @type {Record<string, Tone>} */
const STATE_TONES = { connected: "good", silent: "bad" };
/** Long enough for the parts of a page to share one request. */
const MIN_CACHE_MS = 2000;
const CACHE_MS_PER_SITE = 20;
/** Less than the 30 seconds that precede a silent site's alarm, or that site could look as if it had recovered. */
const MAX_CACHE_MS = 20_000;

/**
 * Returns a function that loads the sites by name. The list of a large fleet is big, so it is read less often.
 * @param {AbortSignal} signal
 * @returns {LoadSites}
 */
export function siteLoader(signal) {
  /** @type {Promise<Map<string, Site>> | undefined} */
  let cached;

  async function load() {
    /** @type {{sites: Site[]}} */
    const { sites } = await get(SITES, {}, signal).catch((error) => {
      cached = undefined;
      throw error;
    });
    const cacheMs = Math.min(Math.max(sites.length * CACHE_MS_PER_SITE, MIN_CACHE_MS), MAX_CACHE_MS);
    setTimeout(() => (cached = undefined), cacheMs);
    return new Map(sites.map((site) => [site.name, site]));
  }

  return async () => (mayOpen("#/sites") ? (cached ??= load()) : undefined);
}

/**
 * The name of the site that a device belongs to, if any.
 * @param {{id: string, name?: string}} device
 * @param {Map<string, Site> | undefined} sites
 */
export function siteNameOf({ id, name }, sites) {
  const [prefix] = id.split(":");
  if (!id.startsWith(prefix + SITE_SEPARATOR)) return undefined;
  // Other software uses such addresses too, but only a site also puts its name before that of the device.
  const isSite = sites ? sites.has(prefix) : name?.startsWith(`${prefix}: `);
  return isSite ? prefix : undefined;
}

/** @param {string} name */
export function siteAddress(name) {
  return path`#/sites/${name}`;
}

/** @param {string} name */
export function siteLink(name) {
  return link(siteAddress(name), null, name);
}

/** @param {Site} site */
export function stateBadge({ state }) {
  return badge(capitalize(state), STATE_TONES[state]);
}

/** @param {number} openAlarms */
export function alarmsBadge(openAlarms) {
  return openAlarms > 0 && badge(count(openAlarms, "alarm"), "bad");
}

/**
 * The number of problems that a site reports now. The last report of a site that is away may be outdated.
 * @param {Site} site
 */
export function currentProblemCount({ state, report }) {
  return state === "connected" ? report?.problemCount ?? 0 : 0;
}
