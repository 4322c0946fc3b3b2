// The values that a device lets users set, each with its last command.

import { get, path, request } from "../../lib/api.js";
import { commandBadge, setValue } from "../../lib/commands.js";
import { fill, h, isolate } from "../../lib/dom.js";
import { capitalize, shorten } from "../../lib/format.js";
import { isSameJson } from "../../lib/json.js";
import { link } from "../../lib/links.js";
import { every } from "../../lib/live.js";
import { patch } from "../../lib/patch.js";
import { DEVICES } from "../../lib/resources.js";
import { ruleLabel } from "../../lib/rules.js";
import { hasRole } from "../../lib/session.js";
import { button, card, timeAgo } from "../../lib/ui.js";
import { breakable, describedValue, valueText } from "../../lib/values.js";
import { createControl } from "./widgets.js";

/** @import { Settable } from "../../lib/commands.js" */

export const PENDING_REFRESH_MS = 700;
const RECENT_COMMANDS = 100;
const MAX_VALUE_CHARS = 40;

/**
 * @param {any} command
 * @param {Settable} settable
 * @param {import("../../lib/values.js").Value} described
 * @param {() => unknown} cancel
 */
function commandStatus({ id, name, value, unit, state, reason, created, deadline, by }, { kind }, described, cancel) {
  const text = shorten(valueText(value, described), MAX_VALUE_CHARS) + (unit ? ` ${unit}` : "");
  const isPending = state === "pending";
  const author = by.rule ? link(path`#/rules/${by.rule}`, null, ruleLabel(by.rule)) : isolate(by.user ?? by.uplink);
  return h("div", { class: "row", "data-key": id },
    h("span", { role: "status" }, commandBadge(state)),
    h("small", { class: "muted" },
      isolate(kind === "button" ? "Pressed" : `Set to ${text}`),
      " by ", author, ", ", isPending ? ["expires ", timeAgo(deadline)] : timeAgo(created),
      reason && h("span", { class: "detail" }, capitalize(reason))),
    isPending && button("Cancel", cancel, { small: true, label: `Cancel setting ${name}` }));
}

/**
 * @param {string} id
 * @param {AbortSignal} signal
 */
export function controlCard(id, signal) {
  const target = DEVICES + path`/id:${id}`;
  const [list, settings] = [1, 2].map(() => h("ul", { class: "plain devices-controls" }));
  const folded = h("details", null, h("summary", null, "Device settings"), settings);
  const element = Object.assign(card({ title: "Controls" }, list, folded), { hidden: true });
  /** @type {any} */
  let device = {};
  /** @type {any[]} */
  let commands = [];
  /** @type {ReturnType<typeof createRow>[]} */
  let rows = [];
  let lastRequest = 0;

  /** @param {[string, Settable]} entry */
  function createRow([name, settable]) {
    const described = describedValue(device, name);
    const { label, isDiagnostic } = described;
    const control = createControl(label, settable, described, (value) =>
      setValue(target + path`/values/${name}`, value, settable.unit).then(refresh));
    const status = h("div");
    return {
      isDiagnostic,
      element: h("li", null, settable.kind !== "button" && h("strong", { title: name }, breakable(label)),
        control.element, status),
      show() {
        const command = commands.find((command) => command.name === name);
        const cancel = () => request("DELETE", target + path`/commands/${command.id}`).finally(refresh);
        const isEntered = command?.state === "pending" && settable.kind !== "boolean";
        control.show(isEntered ? command.value : device.values?.[name]?.value);
        patch(status, command && commandStatus(command, settable, described, cancel));
      },
    };
  }

  /** @returns {Promise<void>} */
  async function refresh() {
    if (element.hidden) return;
    const current = ++lastRequest;
    const response = await get(`${target}/commands`, { pageSize: RECENT_COMMANDS }, signal);
    if (current !== lastRequest) return;
    commands = response.commands;
    for (const row of rows) row.show();
  }

  /** @param {any} current */
  function update(current) {
    const hasChanged = !isSameJson(current.settable, device.settable);
    device = current;
    if (hasChanged) {
      rows = Object.entries(current.settable ?? {}).map(createRow);
      fill(list, rows.map((row) => !row.isDiagnostic && row.element));
      fill(settings, rows.map((row) => row.isDiagnostic && row.element));
      folded.hidden = !settings.firstChild;
    }
    element.hidden = rows.length === 0 || !hasRole("TIDEGATE_VALUE_SET");
    for (const row of rows) row.show();
  }

  // A downlink can be pending for hours, which the page's usual refresh covers.
  const isFresh = (/** @type {any} */ { state, created }) =>
    state === "pending" && Date.now() - Date.parse(created) < 10 * PENDING_REFRESH_MS;
  every(PENDING_REFRESH_MS, signal, () => commands.some(isFresh) && refresh());
  return { element, update, refresh };
}
