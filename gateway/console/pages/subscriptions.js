// Subscriptions: the list, and one subscription with its plugins and consumers.

import { get, path } from "../lib/api.js";
import { CONSUMER_COLUMNS, noConsumers, topicLink, withOutputs } from "../lib/consumers.js";
import { deleteButton } from "../lib/delete-button.js";
import { devicesOf } from "../lib/devices.js";
import { fill, h } from "../lib/dom.js";
import { count, number } from "../lib/format.js";
import { REFRESH_MS, every } from "../lib/live.js";
import { navigate } from "../lib/page.js";
import { faultCount, pluginLink, stepsOf } from "../lib/plugins.js";
import { SUBSCRIPTIONS, canReadTopics, getOutputsOf, getTopicOf, newOutputAddress } from "../lib/resources.js";
import { siteFileButton } from "../lib/site-file.js";
import { pageFrom, pageOf, pageQuery, pagedTable } from "../lib/table.js";
import { badge, card, emptyState, facts, linkButton, notice, pageHeader } from "../lib/ui.js";
import { ON_FAULT, renderForm } from "./subscriptions/form.js";

/** @import { Page } from "../lib/page.js" */

/** @param {Page} page */
export async function render(page) {
  const [, id, action] = page.segments;
  if (id === undefined) return renderList(page);
  if (id === "new" || action === "edit") return renderForm(page, id === "new" ? null : id);
  return renderDetail(page, id);
}

/** @param {any} subscription */
function dataOf({ context, subscriptionFilter }) {
  const everything = context === "mo" ? "everything" : "everything but measurements";
  return (subscriptionFilter?.apis ?? ["*"]).join(", ").replace("*", everything);
}

/** @param {Page} page */
async function renderList({ root, signal }) {
  const create = () => linkButton("New subscription", "#/subscriptions/new", { kind: "primary", icon: "plus" });
  const list = pagedTable({
    columns: [
      {
        title: "Name",
        cell: ({ id, subscription, nonPersistent }) =>
          [h("a", { href: path`#/subscriptions/${id}` }, subscription), nonPersistent && [" ", badge("In memory")]],
      },
      { title: "Devices", cell: devicesOf },
      { title: "Data", cell: dataOf },
      { title: "Types", cell: ({ subscriptionFilter }) => subscriptionFilter?.typeFilter },
      { title: "Plugins", cell: (row) => stepsOf(row).map(({ use }) => use.plugin).join(" → ") || null },
    ],
    load: async (page) => pageFrom(await get(SUBSCRIPTIONS, pageQuery(page), signal), "subscriptions"),
    empty: () => emptyState("filter", "No subscriptions yet",
      "Data leaves the gateway through a subscription. Create one, and then add an output to it.", create()),
  });
  await list.refresh();
  const description = "A subscription selects device data, runs filters and transforms on it, and feeds a topic.";
  fill(root, pageHeader("Subscriptions", { description, actions: [siteFileButton(signal), create()] }),
    card({}, list.element));
}

/**
 * @param {Page} page
 * @param {string} id
 */
async function renderDetail({ root, signal }, id) {
  const subscription = await get(SUBSCRIPTIONS + path`/${id}`, {}, signal);
  const workbench = path`#/workbench?subscription=${id}`;
  const held = h("div", { hidden: true });
  const plugins = pagedTable({
    columns: [
      { title: "Plugin", cell: (use) => [pluginLink(use), use.place && [" ", badge("Canary", "info")]] },
      { title: "Kind", cell: ({ world }) => world },
      { title: "Last fault", cell: ({ lastFault }) => lastFault?.reason },
      { title: "Messages", kind: "number", cell: ({ messages }) => number(messages) },
      { title: "Dropped", kind: "number", cell: ({ dropped }) => number(dropped) },
      { title: "Faults", kind: "number", cell: (use) => number(faultCount(use)) },
    ],
    load: async (page) => {
      const usage = await get(path`/tidegate/v1/subscriptions/${id}/usage`, {}, signal);
      held.hidden = !usage.heldMessages;
      fill(held, notice("warning",
        `Held until the plugins have processed them: ${count(usage.heldMessages, "message")}. `,
        "If a plugin fails, ", h("a", { href: workbench }, "fix it in the workbench"), "."));
      return pageOf(usage.plugins.concat(usage.canary ?? []), page);
    },
    empty: () => h("p", { class: "muted" }, "None. Every selected message is forwarded as it is."),
  });
  const consumers = pagedTable({
    columns: CONSUMER_COLUMNS,
    load: async (page) => {
      const [topic, outputs] =
        await Promise.all([getTopicOf(subscription, signal), getOutputsOf(subscription, signal)]);
      return pageOf(withOutputs(topic, outputs), page);
    },
    empty: () => (canReadTopics() ? noConsumers(subscription) : h("p", { class: "muted" }, "No outputs.")),
  });
  const refresh = () => Promise.all([plugins.refresh(), consumers.refresh()]);
  await refresh();
  every(REFRESH_MS, signal, refresh);

  const name = subscription.subscription;
  fill(root,
    pageHeader(name, {
      parent: ["Subscriptions", "#/subscriptions"],
      status: subscription.nonPersistent && badge("In memory"),
      actions: [
        linkButton("Trace a message", path`#/trace?subscription=${id}`, { icon: "trace" }),
        linkButton("Edit", path`#/subscriptions/${id}/edit`),
        deleteButton({
          what: `the subscription ${name}`,
          consequence: "It stops forwarding, and its held messages are deleted. The topic's consumers and outputs " +
            "stay, and still get the messages that wait for them.",
          target: SUBSCRIPTIONS + path`/${id}`,
          onDeleted: () => navigate("#/subscriptions"),
        }),
      ],
    }),
    held,
    card({ title: "Selection" }, facts([
      ["Devices", devicesOf(subscription)],
      ["Data", dataOf(subscription)],
      ["Types", subscription.subscriptionFilter?.typeFilter],
      ["Fragments", subscription.fragmentsToCopy?.join(", ")],
      ["If a plugin fails", ON_FAULT[subscription.tidegate?.onFault ?? "hold"]],
      ["Topic", topicLink(subscription)],
    ])),
    card({
      title: "Filters and transforms",
      actions: linkButton("Open in the workbench", workbench, { icon: "code", small: true }),
    }, plugins.element),
    card({
      title: "Consumers and outputs",
      actions: linkButton("New output", newOutputAddress(subscription), { icon: "plus", small: true }),
    }, consumers.element));
}
