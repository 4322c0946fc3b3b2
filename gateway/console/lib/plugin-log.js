// The lines that a plugin has recently logged, and its faults.

import { get, path } from "./api.js";
import { fill, h, isolate } from "./dom.js";
import { count, dateTime } from "./format.js";
import { every } from "./live.js";
import { PLUGINS } from "./resources.js";
import { table } from "./table.js";
import { badge, card, codeBlock, disclosure, errorNotice, muted } from "./ui.js";

/**
 * @typedef {object} LogLine
 * @property {string} time
 * @property {string} level
 * @property {number} [version]
 * @property {{kind: string, id?: string, name?: string}} usedBy
 * @property {string} [device]
 * @property {string} text
 * @property {string} [stack]
 */

const REFRESH_MS = 1000;
const MAX_SHOWN_LINES = 100;

/** @param {LogLine[]} lines */
function lineTable(lines) {
  return table([
    { title: "Time", cell: ({ time }) => dateTime(time) },
    { title: "Level",
      cell: ({ level }) => badge(level, level === "error" ? "bad" : level === "warn" ? "warning" : "neutral") },
    { title: "Version", cell: ({ version }) => (version ? `v${version}` : "Built in") },
    { title: "Used by", cell: ({ usedBy }) => [`${usedBy.kind} `, isolate(usedBy.name ?? usedBy.id ?? "")] },
    { title: "Device", cell: ({ device }) => device },
    { title: "Text", cell: ({ text, stack }) => [h("div", { class: "mono" }, text), stack && codeBlock(stack)] },
  ], lines);
}

/**
 * @param {string} name
 * @param {AbortSignal} signal
 */
function followLog(name, signal) {
  const element = h("div", { class: "stack" });
  /** @type {LogLine[]} Newest first. */
  let shown = [];
  /** @type {number | undefined} */
  let after;
  let omitted = 0;
  let hidden = 0;

  async function refresh() {
    const requested = after;
    const log = await get(PLUGINS + path`/${name}/logs`, { after: requested ?? 0 }, signal);
    // The first request may overlap with the second.
    if (requested !== after || log.last === after) return;
    after = log.last;
    const lines = [...log.lines.reverse(), ...shown];
    shown = lines.slice(0, MAX_SHOWN_LINES);
    omitted += log.dropped + lines.length - shown.length;
    hidden += log.hidden;
    fill(element,
      shown.length > 0 && lineTable(shown),
      shown.length + hidden + omitted === 0 &&
        muted("The plugin has logged nothing since the gateway started. Trials do not appear here."),
      omitted > 0 && muted(`${count(omitted, "earlier line was", "earlier lines were")} dropped.`),
      hidden > 0 && muted(`${count(hidden, "line is", "lines are")} hidden, because you may not read that data.`));
  }

  refresh().catch((error) => signal.aborted || fill(element, errorNotice(error)));
  every(REFRESH_MS, signal, refresh);
  return element;
}

/**
 * A card that follows the log once it is opened.
 * @param {string} name The plugin's name.
 * @param {AbortSignal} signal
 */
export function pluginLogCard(name, signal) {
  return card({ class: "plugin-log" }, disclosure("Recent log lines", () => followLog(name, signal)));
}
