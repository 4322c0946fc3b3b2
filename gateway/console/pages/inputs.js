// Inputs: where raw messages come from, and what became of them. Decoders are edited in the workbench.

import { get, path } from "../lib/api.js";
import { discoveryOffers } from "../lib/discovery.js";
import { fill, h } from "../lib/dom.js";
import { number } from "../lib/format.js";
import { canUseKind, describeSource, pluginOfInput } from "../lib/inputs.js";
import { keepLoaded } from "../lib/live.js";
import { describeUse } from "../lib/plugins.js";
import { INPUTS, canChange } from "../lib/resources.js";
import { pageFrom, pageQuery, pagedTable } from "../lib/table.js";
import { card, emptyState, linkButton, pageHeader, problemText } from "../lib/ui.js";
import { renderCommands } from "./inputs/commands.js";
import { renderInput } from "./inputs/detail.js";
import { renderInputForm } from "./inputs/form.js";
import { droppedMessages, problemOf, stateBadge } from "./inputs/summary.js";

/** @import { Page } from "../lib/page.js" */

/** @param {any} input */
function stateCell(input) {
  return [stateBadge(input), problemText(problemOf(input.status)?.reason)];
}

/** @param {Page} page */
async function renderList({ root, signal }) {
  const create = () => canChange(INPUTS) && linkButton("New input", "#/workbench", { kind: "primary", icon: "plus" });
  const actions = canChange(INPUTS) && [
    canUseKind("connect") && linkButton("Connect equipment", "#/inputs?new=connect", { icon: "plus" }),
    linkButton("Other source", "#/inputs?new=true", { icon: "plus" }),
    create(),
  ];
  const list = pagedTable({
    columns: [
      { title: "Name", cell: ({ name }) => h("a", { href: path`#/inputs/${name}` }, name) },
      { title: "Source", cell: (input) =>
        [describeSource(input), input.topic !== "#" && h("code", { class: "detail" }, input.topic)] },
      { title: "Plugin", cell: (input) => describeUse(pluginOfInput(input)) },
      { title: "State", cell: stateCell },
      { title: "Received", kind: "number", cell: ({ status }) => number(status.received) },
      { title: "Decoded", kind: "number", cell: ({ status }) => number(status.decoded) },
      { title: "Held", kind: "number", cell: ({ status }) => number(status.heldMessages) },
      { title: "Dropped", kind: "number", cell: ({ status }) => number(droppedMessages(status)) },
    ],
    load: async (page) => pageFrom(await get(INPUTS, pageQuery(page), signal), "inputs"),
    empty: () => emptyState("input", "No inputs yet",
      "An input reads an MQTT topic, Modbus, OPC UA, a webhook or another source, and decodes its messages.",
      create()),
  });
  await keepLoaded(list, signal);
  const description = "Turn raw messages into devices and their values. Counters restart with the gateway.";
  fill(root, pageHeader("Inputs", { description, actions }), discoveryOffers(signal), card({}, list.element));
}

/** @param {Page} page */
export async function render(page) {
  const [, name, view] = page.segments;
  if (view === "commands") return renderCommands(page, name);
  if (name) return view === "edit" ? renderInputForm(page, name) : renderInput(page, name);
  return page.query.has("new") ? renderInputForm(page) : renderList(page);
}
