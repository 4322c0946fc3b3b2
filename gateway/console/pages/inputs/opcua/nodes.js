// The nodes that an OPC UA input reads.

import { h } from "../../../lib/dom.js";
import { boundFields } from "../../../lib/form-model.js";
import { fields, formDialog, searchBox } from "../../../lib/form.js";
import { count } from "../../../lib/format.js";
import { chartAddress, joinKey } from "../../../lib/history/spec.js";
import { isSameJson } from "../../../lib/json.js";
import { link } from "../../../lib/links.js";
import { pageOf, pagedTable } from "../../../lib/table.js";
import { button, card, code, confirmAction, muted, row } from "../../../lib/ui.js";
import { changeDriverSettings } from "../change.js";
import { WRITE_FIELDS } from "../registers.js";

/** @typedef {{name: string, node: string, device?: string, writable?: boolean}} NodeSetting */

/** @type {Record<string, import("../../../lib/form-model.js").FieldSpec>} */
const FIELDS = {
  name: { label: "Name", required: true, hint: "Stored readings keep the old name." },
  unit: { label: "Unit of measure", example: "From the server" },
  ...WRITE_FIELDS,
};

/**
 * @param {string} target The input's path.
 * @param {(nodes: NodeSetting[]) => NodeSetting[]} edit
 */
export function changeNodes(target, edit) {
  return changeDriverSettings(target, ["opcua"], (settings) => (settings.nodes = edit(settings.nodes ?? [])));
}

/** @param {NodeSetting} node */
const keyOf = ({ device = "", name }) => joinKey(device, name);

/**
 * @param {string} target
 * @param {NodeSetting} node
 * @param {() => unknown} onChange
 */
function openNode(target, node, onChange) {
  const edited = { ...node };
  formDialog("Edit the node", {
    submitText: "Save",
    async submit(_, close) {
      await changeNodes(target, (nodes) => {
        const index = nodes.findIndex((other) => isSameJson(other, node));
        if (index < 0) throw new Error("Nothing was saved: the node was changed elsewhere.");
        nodes[index] = edited;
        return nodes;
      });
      close();
      await onChange();
    },
  }, fields(boundFields(null, edited, FIELDS)));
}

/**
 * @param {string} target
 * @param {boolean} canEdit
 * @param {() => unknown} onChange
 */
export function nodesCard(target, canEdit, onChange) {
  /** @type {{device?: string, nodes?: NodeSetting[]}} */
  let settings = {};
  let search = "";
  const found = () =>
    settings.nodes?.filter(({ name, node }) => `${name} ${node}`.toLowerCase().includes(search)) ?? [];

  /** @param {NodeSetting[]} chosen */
  async function remove(chosen) {
    const consequence = "The values become unavailable, also for rules. Stored readings stay.";
    if (!await confirmAction(`Remove ${count(chosen.length, "node")}?`, consequence, "Remove")) return;
    const keys = new Set(chosen.map(keyOf));
    await changeNodes(target, (nodes) => nodes.filter((node) => !keys.has(keyOf(node))));
    await onChange();
  }

  /** @param {NodeSetting} node */
  function chartLink({ name, device = settings.device ?? "" }) {
    return link(chartAddress({ values: [joinKey(device, name)], range: "15m" }), null, name);
  }

  const list = pagedTable({
    columns: [
      { title: "Value", cell: chartLink },
      { title: "Node", cell: ({ node }) => code(node) },
      { title: "Access", cell: ({ writable }) =>
        h("span", { class: "nowrap" }, writable ? "Can be set" : "Read-only") },
      canEdit && { title: "Actions", kind: "actions", cell: (node) => [
        button("Edit", () => openNode(target, node, onChange), { small: true, label: `Edit ${node.name}` }),
        button("Remove", () => remove([node]), { small: true, label: `Remove ${node.name}` }),
      ] },
    ],
    load(page) {
      const nodes = found();
      removeAll.hidden = !canEdit || nodes.length < 2;
      removeAll.textContent = `Remove ${count(nodes.length, "node")}`;
      return pageOf(nodes, page);
    },
    empty: () => muted("None."),
  });
  const removeAll = button("", () => remove(found()));
  const box = searchBox("Find a node", (text) => {
    search = text.toLowerCase();
    return list.refresh(1);
  });
  const hint = muted("A name opens its chart. To set a value, or to see an array's elements, go to ",
    link("#/devices", null, "Devices"), ".");
  const element = card({ title: "Added nodes" }, hint, row(box, removeAll), list.element);
  return {
    element,
    /** @param {any} input */
    update({ driver }) {
      settings = driver?.settings ?? {};
      element.hidden = !settings.nodes?.length;
      return list.refresh();
    },
  };
}
