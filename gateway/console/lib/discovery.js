// Offers an input for devices that announce themselves, and the approval of waiting announcements.

import { get, path, request } from "./api.js";
import { h } from "./dom.js";
import { count } from "./format.js";
import { DISCOVERY_FORMATS } from "./inputs.js";
import { REFRESH_MS, every } from "./live.js";
import { patch } from "./patch.js";
import { INPUTS, canChange, getAll, unusedName } from "./resources.js";
import { hasRole } from "./session.js";
import { button, linkButton, notice, row, toast } from "./ui.js";

/** @type {Record<string, string>} The format in which the devices of a decoder's `family` announce themselves. */
const FAMILY_FORMATS = { zigbee2mqtt: "homeassistant", esphome: "homeassistant", tasmota: "tasmota", shelly: "shelly" };

/** @param {string} format */
async function addInput(format) {
  const name = unusedName(format, await getAll(INPUTS));
  await request("PUT", INPUTS + path`/${name}`, { json: { discovery: format } });
}

/**
 * @param {string[]} formats
 * @param {any[]} inputs
 * @param {(chosen: string[]) => unknown} add
 */
function offerNotice(formats, inputs, add) {
  const overlapping = inputs
    .filter(({ enabled, decoder }) => enabled !== false && formats.includes(FAMILY_FORMATS[decoder?.settings?.family]))
    .map(({ name }) => name);
  return formats.length > 0 && h("div", { "data-key": `offers:${formats}` }, notice("info",
    h("p", null, "Devices have announced themselves. Add them with their names, values and switches."),
    overlapping.length > 0 && h("p", null, `Other inputs may already read them: ${overlapping.join(", ")}. `,
      "If so, delete those afterwards, and check your rules, because values can get other names."),
    row(formats.length > 1 && button("Add all", () => add(formats), { kind: "primary" }),
      formats.map((format) => button(`Add ${DISCOVERY_FORMATS[format]} devices`, () => add([format]))))));
}

/**
 * @param {{name: string, waiting: number}[]} inputs
 * @param {() => unknown} onChange
 */
export function approvalNotice(inputs, onChange) {
  const names = inputs.filter(({ waiting }) => waiting > 0).map(({ name }) => name);
  const total = inputs.reduce((sum, { waiting }) => sum + waiting, 0);
  async function approve() {
    for (const name of names) await request("POST", INPUTS + path`/${name}/approve`);
    toast("Approved the announcements.");
    await onChange();
  }
  return total > 0 && h("div", { "data-key": `approval:${names}` }, notice("warning",
    h("p", null, `${count(total, "announced value needs", "announced values need")} an administrator's approval. `,
      "Their publisher is unknown, as after an import, or their device or command topic may belong to another client. ",
      "Approving lets the gateway use their topics."),
    row(canChange(INPUTS) && hasRole("TIDEGATE_MQTT_ADMIN") && button("Approve all", approve, { kind: "primary" }),
      names.map((name) => linkButton(`Review ${name}`, path`#/inputs/${name}?state=waiting`)))));
}

/**
 * Keeps itself up to date, and is hidden while there is nothing to do.
 * @param {AbortSignal} signal
 */
export function discoveryOffers(signal) {
  const element = h("div", { class: "stack", hidden: true });
  let isAdding = false;
  /** @type {any[] | undefined} All inputs. They are loaded only once, because an offer can stay for good. */
  let existing;
  /** @param {string[]} formats */
  async function add(formats) {
    isAdding = true;
    patch(element, h("div", { role: "status" },
      notice("info", "Preparing… After the gateway's first start, this can take a few minutes.")));
    try {
      for (const format of formats) await addInput(format);
      toast(`Added ${count(formats.length, "input")}.`);
    } finally {
      isAdding = false;
      await refresh();
    }
  }
  async function refresh() {
    const { offers, inputs } = await get("/tidegate/v1/discovery", {}, signal);
    if (offers.length > 0) existing ??= await getAll(INPUTS);
    if (isAdding) return;
    const formats = offers.map((/** @type {any} */ { format }) => format);
    // The notices have keys, because `patch` would otherwise keep buttons that act on an earlier list.
    patch(element, offerNotice(formats, existing ?? [], add), approvalNotice(inputs, refresh));
    element.hidden = !element.hasChildNodes();
  }
  if (canChange(INPUTS)) {
    // The rest of the page works without it, and the next refresh tries again.
    refresh().catch(() => {});
    every(REFRESH_MS, signal, refresh);
  }
  return element;
}
