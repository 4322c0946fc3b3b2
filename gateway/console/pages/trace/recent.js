// Lets the user pick a message that the gateway has received.

import { get, path } from "../../lib/api.js";
import { deviceName, deviceSearch } from "../../lib/devices.js";
import { fill, h } from "../../lib/dom.js";
import { field, searchBox, select } from "../../lib/form.js";
import { ownFieldsText } from "../../lib/json.js";
import { payloadExcerpt } from "../../lib/payload.js";
import { INPUTS, canManageDelivery, selectorIn } from "../../lib/resources.js";
import { hasRole } from "../../lib/session.js";
import { button, card, errorNotice, showError, timeAgo } from "../../lib/ui.js";

/** @typedef {{raw?: any, input?: string, api?: string, body?: any}} Picked */

const MAX_MESSAGES = 20;

/**
 * @param {any[]} inputs
 * @param {URLSearchParams} query
 * @param {AbortSignal} signal
 * @param {(message: Picked) => Promise<void>} pick
 */
export function recentMessages(inputs, query, signal, pick) {
  /** @type {[string, string][]} */
  const sources = [];
  if (hasRole("TIDEGATE_MQTT_ADMIN") && hasRole("TIDEGATE_INPUT_ADMIN")) sources.push(["mqtt", "Recent MQTT messages"]);
  for (const api of ["measurement", "event", "alarm"]) {
    if (canManageDelivery() && hasRole(`${api.toUpperCase()}_READ`)) sources.push([`stored:${api}`, `Stored ${api}s`]);
  }
  for (const { name, status } of inputs) {
    sources.push([`samples:${name}`, `Samples of the input ${name}`]);
    if (status.heldMessages > 0) sources.push([`held:${name}`, `Held messages of the input ${name}`]);
  }
  if (sources.length === 0) return null;

  let filter = query.get("topic") ?? "";
  /** @type {any} */
  let device = null;
  let lastRequest = 0;
  const initial = query.has("input") ? `samples:${query.get("input")}`
    : selectorIn(query) && "stored:measurement";
  const source = select("source", sources, initial || null, { onchange: refresh });
  const filterBox = searchBox("Topic filter, such as tele/#", (text) => {
    filter = text;
    return refresh();
  }, filter);
  const chosenDevice = h("div", { class: "row" });
  const choose = (/** @type {any} */ chosen) => {
    device = chosen;
    return refresh();
  };
  const deviceBox = h("div", null, hasRole("INVENTORY_READ") && deviceSearch(signal, choose), chosenDevice);
  const list = h("div", { class: "trace-recent" });

  /**
   * @param {string} kind
   * @param {string} name
   * @returns {Promise<Picked[]>} Newest first, except that held messages begin with the one that blocks the others.
   */
  async function load(kind, name) {
    if (kind === "stored") {
      const api = `${name}s`;
      const response = await get(`/${name}/${api}`, { source: device?.id, pageSize: MAX_MESSAGES }, signal);
      return response[api].map((/** @type {any} */ body) => ({ api, body }));
    }
    /** @type {{messages: any[]}} */
    const { messages } = kind === "mqtt"
      ? await get("/tidegate/v1/mqtt/messages", { filter: filter || "#", limit: MAX_MESSAGES }, signal)
      : await get(INPUTS + path`/${name}/${kind}`, kind === "held" ? { limit: MAX_MESSAGES } : {}, signal);
    return (kind === "samples" ? messages.reverse() : messages).map((raw) => ({ raw, input: name }));
  }

  /** @param {Picked} message */
  function row(message) {
    const { raw, body } = message;
    const preview = payloadExcerpt(raw ?? { payload: ownFieldsText(body) });
    return h("button", { type: "button", onclick: () => pick(message).catch(showError) },
      h("strong", { class: "truncate" }, raw ? raw.topic : `${body.type} of ${deviceName(body.source)}`),
      h("small", { class: "truncate muted" }, timeAgo((raw ?? body).time), " · ", preview));
  }

  /** @returns {Promise<Picked[]>} */
  async function refresh() {
    const request = ++lastRequest;
    const [kind, name] = source.value.split(":");
    filterBox.hidden = kind !== "mqtt";
    deviceBox.hidden = kind !== "stored";
    fill(chosenDevice, device &&
      [h("strong", null, deviceName(device)), button("Show all devices", () => choose(null), { small: true })]);
    try {
      const messages = await load(kind, name);
      const none = h("p", { class: "muted" }, "No messages here yet.");
      if (request === lastRequest) fill(list, messages.length > 0 ? messages.map(row) : none);
      return messages;
    } catch (error) {
      if (request === lastRequest) fill(list, errorNotice(error));
      return [];
    }
  }

  const actions = button("Refresh", refresh, { small: true });
  const element = card({ title: "Pick a message", actions }, field("From", source), filterBox, deviceBox, list);
  return { element, refresh };
}
