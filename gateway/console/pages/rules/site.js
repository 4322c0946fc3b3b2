// The site's time zone and location, which schedules need.

import { get, request } from "../../lib/api.js";
import { fill, h } from "../../lib/dom.js";
import { field, fields, formDialog, input, select } from "../../lib/form.js";
import { RULES, canChange } from "../../lib/resources.js";
import { button, muted, notice, row } from "../../lib/ui.js";

const SETTINGS = "/tidegate/v1/site/settings";
const BROWSER_ZONE = Intl.DateTimeFormat().resolvedOptions().timeZone;

export const loadSiteSettings = (/** @type {AbortSignal} */ signal) => get(SETTINGS, {}, signal);

/**
 * The zone that applies, unless that is UTC only because nobody has chosen another.
 * @param {{timeZone?: string, defaultTimeZone?: string}} settings
 */
function localZone({ timeZone, defaultTimeZone }) {
  return timeZone ?? (defaultTimeZone === "UTC" ? undefined : defaultTimeZone);
}

/** @param {object} change */
export async function saveSiteSettings(change) {
  return request("PUT", SETTINGS, { json: { ...(await get(SETTINGS)), ...change } });
}

/** @param {(settings: any) => unknown} onSaved */
export async function openSiteSettings(onSaved) {
  const settings = await get(SETTINGS);
  const { timeZone = localZone(settings) ?? BROWSER_ZONE, latitude, longitude } = settings;
  const zones = [...new Set([timeZone, "UTC", ...Intl.supportedValuesOf("timeZone")])].sort();
  const degrees = (/** @type {number} */ max) => ({ type: "number", step: "any", min: -max, max });
  const toNumber = (/** @type {string} */ text) => (text === "" ? undefined : Number(text));
  formDialog("Time zone and location", {
    submitText: "Save",
    async submit(values, close) {
      const location = { latitude: toNumber(values.latitude), longitude: toNumber(values.longitude) };
      onSaved(await saveSiteSettings({ ...values, ...location }));
      close();
    },
  },
  field("Time zone", select("timeZone", zones, timeZone), `For rules and charts. This browser is in ${BROWSER_ZONE}.`),
  fields(
    field("Latitude", input("latitude", latitude, degrees(90)), "South is negative."),
    field("Longitude", input("longitude", longitude, degrees(180)), "West is negative.")),
  muted("Only sunrise and sunset need the location."));
}

/** @param {AbortSignal} signal */
export async function siteBar(signal) {
  const element = h("div");

  /** @param {any} settings */
  function show(settings) {
    const { latitude, longitude } = settings;
    const timeZone = localZone(settings);
    const sun = latitude === undefined ? "Sunrise and sunset need a location." : `Location: ${latitude}, ${longitude}.`;
    fill(element, notice(timeZone ? "neutral" : "info",
      h("p", null, timeZone ? `Rules use the time zone ${timeZone}. ${sun}` : "Without a time zone, rules use UTC."),
      canChange(RULES) && row(
        !settings.timeZone && timeZone !== BROWSER_ZONE &&
          button(`Use ${BROWSER_ZONE}`, () => saveSiteSettings({ timeZone: BROWSER_ZONE }).then(show), { small: true }),
        button("Time zone and location", () => openSiteSettings(show), { small: true }))));
  }

  show(await loadSiteSettings(signal));
  return element;
}
