// Edits the filters or the transforms of a subscription or an output.

import { ApiError, request } from "./api.js";
import { fill, h } from "./dom.js";
import { formModel } from "./form-model.js";
import { field, select, textArea } from "./form.js";
import { capitalize } from "./format.js";
import { parseJsonField } from "./json.js";
import { BUILT_IN_DESCRIPTIONS, choicesOf, exampleSettings } from "./plugins.js";
import { button, confirmAction } from "./ui.js";

/** @typedef {{plugin: string, version?: number, settings: string}} PluginRow */

const MAX_PLUGINS = 8;

/**
 * @param {"filter" | "transform"} kind
 * @param {any[]} uses The current plugins of this kind.
 * @param {any[]} plugins All plugins of the gateway.
 */
export function pluginList(kind, uses, plugins) {
  const worlds = kind === "filter" ? [kind] : [kind, "processor"];
  const choices = new Map(choicesOf(plugins, worlds).map((plugin) => [plugin.name, plugin]));
  /** @type {PluginRow[]} */
  let rows = uses.map((use) => ({ ...use, settings: JSON.stringify(use.settings) ?? "" }));
  const model = formModel(`${kind}s`, rows, show);
  const { store, change, sync } = model;
  const list = h("ol", { class: "plain stack plugin-list" });
  const addButton = (/** @type {string} */ text, /** @type {string} */ plugin) => button(text, () => {
    change(() => rows.push(newRow(plugin)));
    list.lastElementChild?.querySelector("select")?.focus();
  }, { icon: "plus", small: true });
  const add = addButton(`Add a ${kind}`, choices.has("threshold") ? "threshold" : [...choices.keys()][0]);
  const adders = choices.has("window") ? [add, addButton("Average per minute", "window")] : [add];

  /** @param {string} plugin */
  function newRow(plugin) {
    const { builtIn, versions } = choices.get(plugin);
    const settings = builtIn ? JSON.stringify(exampleSettings(plugin)) : "";
    return { plugin, version: versions?.at(-1)?.version, settings: settings ?? "" };
  }

  /**
   * @param {PluginRow} row
   * @param {number} index
   */
  function rowElement(row, index) {
    const name = `${kind} ${index + 1}`;
    /** @type {string[]} */
    const versions = choices.get(row.plugin)?.versions?.map((/** @type {any} */ { version }) => `${version}`) ?? [];
    const plugin = select("", [...new Set([...choices.keys(), row.plugin])], row.plugin, {
      oninput: () => change(() => (rows[index] = newRow(plugin.value))),
    });
    const version = select("", versions, `${row.version}`, {
      oninput: () => change(() => (row.version = Number(version.value))),
    });
    const settings = textArea("", row.settings, { rows: 2, placeholder: "{}" });
    settings.addEventListener("input", () => {
      row.settings = settings.value;
      store();
    });
    const move = (/** @type {string} */ text, /** @type {number} */ target) => rows[target] && button(text, () => {
      change(() => rows.splice(target, 0, ...rows.splice(index, 1)));
      list.children[target].querySelector("select")?.focus();
    }, { label: `Move ${name} ${text.toLowerCase()}`, small: true });
    const remove = () => {
      change(() => rows.splice(index, 1));
      add.focus();
    };
    return h("li", { class: "stack" },
      h("div", { class: "row" },
        field(capitalize(name), plugin), Boolean(row.version) && field("Version", version),
        move("Up", index - 1), move("Down", index + 1),
        button("Remove", remove, { label: `Remove ${name}`, small: true })),
      field(`Settings of ${name}`, settings, !row.version && BUILT_IN_DESCRIPTIONS[row.plugin]));
  }

  function show() {
    rows = model.value;
    fill(list, rows.map(rowElement));
    for (const adder of adders) adder.disabled = rows.length >= MAX_PLUGINS;
  }

  show();
  return {
    element: [model.control, list, h("div", { class: "row" }, adders)],
    sync,
    read: () => rows.map(({ settings, ...use }, index) =>
      settings.trim() === "" ? use
        : { ...use, settings: parseJsonField(`"Settings of ${kind} ${index + 1}"`, settings) }),
  };
}

/**
 * Saves a subscription or an output. Asks first if that would delete the state of a processor.
 * @param {string} target
 * @param {object} json
 */
export async function updateSelector(target, json) {
  try {
    await request("PUT", target, { json });
  } catch (error) {
    if (!(error instanceof ApiError && error.status === 409 && error.message.includes("discardState"))) throw error;
    const consequence = "You have removed a processor that still has state, such as open windows. That state is lost.";
    if (!(await confirmAction("Delete the processor's state?", consequence, "Delete the state"))) {
      throw new Error("Nothing was saved. Add the processor again to keep its state.", { cause: error });
    }
    await request("PUT", target, { json, query: { discardState: true } });
  }
}
