// Browses an OPC UA server one folder at a time, with live values, and adds nodes to the input.

import { request } from "../../../lib/api.js";
import { fill, h } from "../../../lib/dom.js";
import { checkbox } from "../../../lib/form.js";
import { count, shorten } from "../../../lib/format.js";
import { every } from "../../../lib/live.js";
import { patch } from "../../../lib/patch.js";
import { unusedName } from "../../../lib/resources.js";
import { pageOf, pagedTable } from "../../../lib/table.js";
import { badge, button, card, errorText, muted, notice, row, toast } from "../../../lib/ui.js";
import { valueText } from "../../../lib/values.js";
import { changeNodes } from "./nodes.js";

/** @typedef {{node: string | null, label: string}} Folder */
/**
 * @typedef {{node: string, label: string, name: string, kind: "folder" | "variable", type?: string, unit?: string,
 *   supported?: boolean, value?: any, status?: string}} Entry
 */
/** @typedef {{nodes: Entry[], truncated?: boolean}} Answer */

const LIVE_MS = 1000;
const MAX_VALUE_CHARS = 80;
/** @type {Folder} */
const ROOT = { node: null, label: "Objects" };
const TRUNCATED = "Some nodes are left out: the folder is too large, or a part of it is forbidden.";

/**
 * Adds the supported variables that the input does not read yet, read-only.
 * @param {string} target
 * @param {Answer} chosen
 */
async function addNodes(target, { nodes: entries, truncated }) {
  let added = 0;
  await changeNodes(target, (nodes) => {
    for (const { node, name, supported } of entries) {
      if (!supported || nodes.some((other) => other.node === node)) continue;
      nodes.push({ name: unusedName(name, nodes), node });
      added++;
    }
    if (added === 0) throw new Error("There is no new node with a supported type.");
    return nodes;
  });
  const unsupported = entries.filter(({ supported }) => supported === false).length;
  toast([
    `Added ${count(added, "node")}. `,
    unsupported > 0 && `Left out ${count(unsupported, "node")} with an unsupported type. `,
    truncated && TRUNCATED,
  ], truncated ? "bad" : "good");
}

/** @param {Entry} entry */
function valueCell({ value, unit, status = "Good" }) {
  const text = [value ?? []].flat().map((item) => valueText(item)).join(", ");
  return [text && `${shorten(text, MAX_VALUE_CHARS)} ${unit ?? ""} `, status !== "Good" && badge(status, "warning")];
}

/**
 * @param {string} target The input's path.
 * @param {AbortSignal} signal
 * @param {() => unknown} onChange
 */
export function browserCard(target, signal, onChange) {
  /** @type {(json: object) => Promise<Answer>} */
  const query = (json) => request("POST", `${target}/query`, { json, signal });
  /** @type {Map<string, Entry>} By node. Ticks last while the user opens other folders. */
  const ticked = new Map();
  /** @type {Set<string>} */
  let added = new Set();
  /** @type {Folder[]} From the root to the open folder. */
  let trail = [];
  /** @type {Entry[]} */
  let entries = [];
  /** @type {Entry[]} The current page of `entries`. */
  let shown = [];
  let lastRequest = 0;
  let isRefreshing = false;
  const heading = h("div", { class: "stack" }, muted("Loading…"));
  const problem = h("div", { class: "form-message" });

  /** @param {Folder[]} folders */
  async function open(folders) {
    const current = ++lastRequest;
    const { nodes, truncated } = await query({ browse: folders.at(-1)?.node });
    if (current !== lastRequest) return;
    trail = folders;
    entries = nodes;
    const steps = trail.map(({ label }, index) =>
      [index > 0 && "/", button(label, () => open(trail.slice(0, index + 1)), { small: true })]);
    fill(heading, row(steps), truncated && notice("warning", TRUNCATED));
    await list.refresh(1);
  }

  /** @param {Entry} entry */
  function nameCell(entry) {
    const { node, label, kind, type, supported } = entry;
    const enter = () => open([...trail, entry]);
    if (kind === "folder") return button(label, enter, { small: true, icon: "chevron" });
    const onchange = (/** @type {any} */ { target }) =>
      (target.checked ? ticked.set(node, entry) : ticked.delete(node));
    const isAdded = added.has(node);
    const box = checkbox("", label, isAdded || ticked.has(node), { disabled: isAdded || !supported, onchange });
    // PLCs offer the elements of an array as variables below it.
    const elements = type?.endsWith("[]") &&
      button("Elements", enter, { small: true, icon: "chevron", label: `Elements of ${label}` });
    return row(box, isAdded && badge("Added", "good"), elements);
  }

  const list = pagedTable({
    columns: [
      { title: "Name", cell: nameCell },
      { title: "Type", cell: ({ type, supported }) => [type, supported === false && " (not supported)"] },
      { title: "Value", cell: (entry) => entry.kind === "variable" && valueCell(entry) },
    ],
    load(page) {
      const result = pageOf(entries, page);
      shown = result.rows;
      return result;
    },
    empty: () => muted("The server lists nothing here."),
  });

  /** Changes only the values' cells, because a new table would swallow a click in progress. */
  async function readValues() {
    const read = shown.filter(({ supported }) => supported).map(({ node }) => node);
    if (read.length === 0) return;
    const { nodes } = await query({ read });
    const cells = list.element.querySelectorAll("td:last-child > div");
    shown.forEach((entry, index) => {
      const reading = nodes.find(({ node }) => node === entry.node);
      if (reading) patch(cells[index], valueCell(Object.assign(entry, reading)));
    });
  }

  async function refresh() {
    // During an outage, each query would prompt another attempt to log in.
    if (element.hidden || isRefreshing) return;
    isRefreshing = true;
    try {
      await (trail.length === 0 ? open([ROOT]) : readValues());
      fill(problem);
    } catch (error) {
      patch(problem, notice("warning", "The values are not current: ", errorText(error)));
    }
    isRefreshing = false;
  }

  async function addTicked() {
    const nodes = [...ticked.values()];
    if (nodes.length === 0) throw new Error("Tick a node first.");
    await addNodes(target, { nodes });
    await onChange();
  }

  async function addFolder() {
    await addNodes(target, await query({ browse: trail.at(-1)?.node ?? null, recursive: true }));
    await onChange();
  }

  const element = card({ title: "Browse the server", class: "inputs-browser" },
    heading,
    list.element,
    row(button("Add the ticked nodes", addTicked, { kind: "primary" }), button("Add this whole folder", addFolder)),
    problem);
  element.hidden = true;
  every(LIVE_MS, signal, refresh);
  return {
    element,
    /** @param {any} input */
    async update({ driver, enabled, status }) {
      const wasHidden = element.hidden;
      element.hidden = !enabled || Boolean(status.connectionError);
      if (wasHidden) void refresh();
      const before = [...added].join();
      added = new Set(driver?.settings?.nodes?.map((/** @type {Entry} */ { node }) => node));
      for (const node of added) ticked.delete(node);
      if (trail.length > 0 && before !== [...added].join()) await list.refresh();
    },
  };
}
