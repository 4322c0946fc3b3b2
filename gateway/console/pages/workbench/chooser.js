// The first page of the workbench, where the user chooses what to work on.

import { path } from "../../lib/api.js";
import { devicesOf } from "../../lib/devices.js";
import { h } from "../../lib/dom.js";
import { field, form, input } from "../../lib/form.js";
import { count } from "../../lib/format.js";
import { describeSource, hasChosenPlugin, pluginOfInput, readsOwnBroker } from "../../lib/inputs.js";
import { navigate } from "../../lib/page.js";
import { describeUse, stepsOf } from "../../lib/plugins.js";
import { INPUTS, describeSelector, getAll, getSelectors } from "../../lib/resources.js";
import { hasRole } from "../../lib/session.js";
import { pageOf, pagedTable } from "../../lib/table.js";
import { badge, card, emptyState, linkButton, pageHeader } from "../../lib/ui.js";

/** @import { Child } from "../../lib/dom.js" */

/** @param {AbortSignal} signal */
export async function chooser(signal) {
  const [inputs, selectors] = await Promise.all([getAll(INPUTS, signal), getSelectors(signal)]);
  const inputList = await listOf(inputs.filter(hasChosenPlugin), [
    { title: "Input", cell: ({ name, status }) => h("div", { class: "row" },
      h("a", { href: path`#/workbench?input=${name}` }, name),
      status.heldMessages > 0 && badge(`${count(status.heldMessages, "message")} held`, "warning")) },
    { title: "Source", cell: (input) =>
      (readsOwnBroker(input) ? h("code", null, input.topic) : describeSource(input)) },
    { title: "Plugin", cell: (input) => describeUse(pluginOfInput(input)) },
  ], emptyState("input", "No inputs yet",
    "An input turns a device's own payloads into measurements, events and alarms."));
  const selectorList = await listOf(selectors, [
    { title: "Name", cell: (selector) => {
      const { name, noun, workbench } = describeSelector(selector);
      return [h("a", { href: workbench }, name), " ", badge(noun)];
    } },
    { title: "Devices", cell: devicesOf },
    { title: "Plugins", cell: (row) => stepsOf(row).map(({ use }) => use.plugin).join(" → ") || "None" },
  ], emptyState("output", "No outputs yet", "An output selects the messages that your code then works on.",
    linkButton("New output", "#/outputs/new", { icon: "plus" })));
  return [
    pageHeader("Workbench",
      { description: "Write or configure a plugin, and see what it makes of real messages while you type." }),
    card({ title: "Start a new input" }, form({
      submitText: "Continue",
      submit: ({ topic }) => navigate(path`#/workbench?topic=${topic}`),
      actions: linkButton("Receive a webhook instead", "#/workbench?webhook"),
    }, h("div", { class: "narrow" }, field("MQTT topic or filter",
      input("topic", "", { required: true, placeholder: "tele/plug1/SENSOR" }),
      hasRole("TIDEGATE_MQTT_ADMIN") &&
        ["Or pick a topic in the ", h("a", { href: "#/explorer" }, "MQTT explorer"), "."])))),
    h("div", { class: "columns" },
      hasRole("TIDEGATE_INPUT_ADMIN") && card({ title: "Change a decoder" }, inputList),
      hasRole("NOTIFICATION_2_ADMIN") && card({ title: "Filter, transform or aggregate" }, selectorList)),
  ];
}

/**
 * @param {any[]} rows
 * @param {import("../../lib/table.js").Column<any>[]} columns
 * @param {Child} empty
 */
async function listOf(rows, columns, empty) {
  const { element, refresh } = pagedTable({ columns, load: (page) => pageOf(rows, page), empty: () => empty });
  await refresh();
  return element;
}
