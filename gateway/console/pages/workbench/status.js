// What the deployed code is doing: held messages, and the devices of an input.

import { path, request } from "../../lib/api.js";
import { fill, h, isolate } from "../../lib/dom.js";
import { count } from "../../lib/format.js";
import { heldMessageButtons } from "../../lib/held-messages.js";
import { isSameJson } from "../../lib/json.js";
import { every } from "../../lib/live.js";
import { hasRole } from "../../lib/session.js";
import { linkButton, notice } from "../../lib/ui.js";
import { faultText } from "./outcome.js";

const REFRESH_MS = 1000;
const MAX_DEVICES = 3;

/**
 * A notice with buttons at its end.
 * @param {import("../../lib/ui.js").Tone} tone
 * @param {import("../../lib/dom.js").Child} text
 * @param {import("../../lib/dom.js").Child} actions
 */
export function noticeWithActions(tone, text, actions) {
  return notice(tone,
    h("div", { class: "workbench-notice" }, h("div", null, text), h("div", { class: "row" }, actions)));
}

/**
 * @param {import("./targets.js").Target} target
 * @param {AbortSignal} signal
 * @param {() => unknown} onHeldChange Called when the first message is held, and when some are released.
 */
export async function createStatus({ url, input, loadStatus }, signal, onHeldChange) {
  const element = h("div", { class: "stack workbench-optional" });
  let [held, hasReleased] = [0, false];
  /** @type {any[] | undefined} */
  let devices;
  /** @type {unknown} */
  let shown;

  /** The existing devices that the input's newest samples belong to. */
  async function findDevices() {
    /** @type {{messages: any[]}} */
    const { messages } = await request("GET", `${url}/samples`, { signal });
    const found = new Map();
    const newestByTopic = new Map(messages.map((message) => [message.topic, message]));
    for (const json of [...newestByTopic.values()].slice(-MAX_DEVICES)) {
      const { devices } = await request("POST", `${url}/explain`, { json, signal });
      for (const device of devices) if (device.id) found.set(device.id, device);
    }
    return [...found.values()].slice(0, MAX_DEVICES);
  }

  let explained = 0;

  async function refresh() {
    if (!loadStatus) return;
    const { heldMessages, lastFault, decoded = 0 } = await loadStatus();
    const isWaiting = input && decoded === 0 && !lastFault && input.status.createdDevices === 0;
    if (decoded > explained && !devices?.length && hasRole("INVENTORY_READ", "INVENTORY_ADMIN")) {
      // The gateway may be busy with trials; the next refresh tries again.
      await findDevices().then((found) => ([devices, explained] = [found, decoded]), () => {});
    }
    if (shown && (heldMessages < held || (held === 0 && heldMessages > 0))) void onHeldChange();
    hasReleased = heldMessages === 0 && (hasReleased || held > 0);
    held = heldMessages;
    const state = [held, held > 0 && lastFault?.reason, isWaiting, devices];
    if (isSameJson(state, shown)) return;
    shown = state;
    fill(element,
      held > 0 && noticeWithActions("warning", [
        h("strong", null, `${count(held, "message is", "messages are")} held. `),
        input ? "Discard damaged ones, or deploy a decoder that reads them." : "Deploy a fix to release them in order.",
        input?.onFault === "hold" && ' So that later messages continue, deploy with "Set the message aside".',
        lastFault && h("div", { class: "mono" }, isolate(faultText(lastFault))),
      ], url && heldMessageButtons(url, refresh)),
      hasReleased && notice("good", "No messages are held any more."),
      isWaiting &&
        notice("info", "Waiting for the first message. An input starts with the next message that is sent to it."),
      held === 0 && devices && devices.length > 0 && noticeWithActions("good", "This input is storing device data.",
        devices.map(({ id, externalId }) =>
          linkButton(`Chart of ${externalId}`, path`#/devices/${id}`, { icon: "overview", small: true }))));
  }

  await refresh();
  every(REFRESH_MS, signal, refresh);
  return element;
}
