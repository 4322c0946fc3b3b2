// Groups the devices of one page by area, and at a central gateway also by site.

import { h } from "../../lib/dom.js";
import { count } from "../../lib/format.js";
import { SITE_SEPARATOR, alarmsBadge, currentProblemCount, siteLink, siteNameOf, stateBadge } from "../../lib/sites.js";
import { badge, button } from "../../lib/ui.js";
import { areaHeading } from "../devices/common.js";
import { readingsOf } from "./readings.js";

/** @import { Site } from "../../lib/sites.js" */
/** @typedef {{title: string | false, isSite: boolean, devices: any[]}} Group */

/** A site raises the alarms that concern no device on these objects. */
const GATEWAY_OBJECTS = ["tidegate", "tidegate-rules"];
/** The width at which the style sheets switch to the layout for phones. */
const PHONE = "(max-width: 640px)";

/**
 * Whether a device only stands for a site's gateway, and has nothing to put on a card.
 * @param {any} device
 */
export function isEmptyGatewayObject(device) {
  const [site] = device.id.split(":");
  return GATEWAY_OBJECTS.some((address) => device.id === site + SITE_SEPARATOR + address) &&
    readingsOf(device).length === 0;
}

/**
 * @param {any[]} devices Sorted by area.
 * @returns {Group[]}
 */
export function groupByArea(devices) {
  /** @type {Group[]} */
  const groups = [];
  devices.forEach((device, index) => {
    const title = areaHeading(device, index, devices);
    if (title || index === 0) groups.push({ title, isSite: false, devices: [] });
    groups.at(-1)?.devices.push(device);
  });
  return groups;
}

/**
 * Returns the areas, then the sites, and then the other devices. Sites send no areas, so the area of a site's device
 * is a user's choice at the centre, and takes precedence.
 * @param {any[]} devices Sorted by area and name.
 * @param {Map<string, Site> | undefined} sites
 * @returns {Group[]}
 */
export function groupBySite(devices, sites) {
  /** @type {Map<string, Group>} */
  const bySite = new Map();
  const others = [];
  for (const device of devices.filter(({ area }) => !area)) {
    const title = siteNameOf(device, sites);
    if (title && !bySite.has(title)) bySite.set(title, { title, isSite: true, devices: [] });
    if (title) bySite.get(title)?.devices.push(device);
    else others.push(device);
  }
  if (bySite.size === 0) return groupByArea(devices);
  const groups = [...groupByArea(devices.filter(({ area }) => area)), ...bySite.values()];
  if (others.length > 0) groups.push({ title: "Other devices", isSite: false, devices: others });
  return groups;
}

/**
 * Returns a function that draws the group of a site, and remembers whether the user has folded it.
 * @param {() => void} redraw
 */
export function siteGroupView(redraw) {
  /** @type {Map<string, boolean>} */
  const choices = new Map();
  // Read once, so that turning the phone does not fold or unfold the groups.
  const isPhone = matchMedia(PHONE).matches;

  /**
   * @param {string} name
   * @param {object} options
   * @param {Site} [options.site] Absent if the user may not list the sites.
   * @param {number} options.openAlarms
   * @param {boolean} options.isOneOfMany Whether a phone shows only the heading at first.
   * @param {() => HTMLElement} options.cards
   */
  return (name, { site, openAlarms, isOneOfMany, cards }) => {
    const isOpen = choices.get(name) ?? !(isOneOfMany && isPhone);
    /** @type {HTMLElement} */
    const fold = button("", () => {
      // `patch` keeps the first listener, so it must read the state from the button.
      choices.set(name, fold.ariaExpanded !== "true");
      redraw();
    }, { icon: "chevron", kind: "quiet", label: `Show the devices of ${name}` });
    fold.ariaExpanded = String(isOpen);
    const problems = site ? currentProblemCount(site) : 0;
    return h("section", { class: "stack home-site", "data-key": name },
      h("header", null, fold,
        h("div", { class: "row" },
          h("h2", null, siteLink(name)),
          site && stateBadge(site),
          alarmsBadge(openAlarms),
          problems > 0 && badge(count(problems, "problem"), "warning"))),
      isOpen && cards());
  };
}
