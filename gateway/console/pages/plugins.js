// Plugins: the list, and the versions and uses of one plugin.

import { get, path, request } from "../lib/api.js";
import { deleteButton } from "../lib/delete-button.js";
import { fill, h, isolate } from "../lib/dom.js";
import { bytes, capitalize, count, number } from "../lib/format.js";
import { pluginOfInput } from "../lib/inputs.js";
import { navigate } from "../lib/page.js";
import { pluginLogCard } from "../lib/plugin-log.js";
import { BUILT_IN_DESCRIPTIONS, faultCount, fetchPluginFile, stepsOf, worldOf } from "../lib/plugins.js";
import {
  INPUTS, OUTPUTS, PLUGINS, RULES, canChange, describeSelector, getAll, getSelectors,
} from "../lib/resources.js";
import { pageOf, pagedTable } from "../lib/table.js";
import {
  badge, button, card, download, emptyState, linkButton, notice, pageHeader, row, stat, timeAgo, toast,
} from "../lib/ui.js";
import { rankingCard } from "./plugins/ranking.js";
import { openUpload } from "./plugins/upload.js";

/** @import { Page } from "../lib/page.js" */

const canEdit = () => canChange(PLUGINS);

/** @param {Page} page */
export async function render(page) {
  const [, name] = page.segments;
  return name === undefined ? renderList(page) : renderDetail(page, name);
}

/**
 * A built-in plugin has the fields of a version itself.
 * @param {any} plugin
 * @returns {any[]}
 */
function versionsOf(plugin) {
  return plugin.builtIn ? [plugin] : plugin.versions;
}

/**
 * @param {any[]} versions
 * @param {(version: any) => number | undefined} value
 */
function sum(versions, value) {
  return versions.reduce((total, version) => total + (value(version) ?? 0), 0);
}

/** @param {any[]} versions */
function usedBy(versions) {
  // The gateway counts outputs with their own queues as subscriptions.
  const nouns = { inputs: "input", subscriptions: "queue", rules: "rule" };
  const counts = Object.entries(nouns).flatMap(([field, noun]) => {
    const total = sum(versions, (version) => version[field]);
    return total > 0 ? [count(total, noun)] : [];
  });
  const held = sum(versions, ({ heldMessages }) => heldMessages);
  return row(
    counts.join(", ") || h("span", { class: "muted" }, "Not used"),
    versions.some(({ quarantine }) => quarantine) && badge("Quarantined", "bad"),
    held > 0 && badge(`${number(held)} held`, "warning"));
}

/** @param {Page} page */
async function renderList(page) {
  const [plugins, ranking] = await Promise.all([getAll(PLUGINS, page.signal), rankingCard(page.signal)]);
  const upload = () =>
    canEdit() && button("Upload a plugin", () => openUpload(page), { kind: "primary", icon: "upload" });
  const lists = [false, true].map((builtIn) => pagedTable({
    columns: [
      { title: "Name", cell: ({ name }) => h("a", { href: path`#/plugins/${name}` }, name) },
      { title: "Kind", cell: worldOf },
      builtIn && { title: "Purpose", cell: ({ name }) => BUILT_IN_DESCRIPTIONS[name] },
      { title: "Used by", cell: (plugin) => usedBy(versionsOf(plugin)) },
      !builtIn && { title: "Latest version", kind: "number", cell: ({ versions }) => `v${versions.at(-1)?.version}` },
    ],
    load: (pageNumber) => pageOf(plugins.filter((plugin) => Boolean(plugin.builtIn) === builtIn), pageNumber),
    empty: () => emptyState("plugin", "No plugins of your own yet",
      "Write JavaScript in the workbench, or upload a script or a WebAssembly component.",
      canEdit() && linkButton("Open the workbench", "#/workbench", { icon: "code" })),
  }));
  await Promise.all(lists.map((list) => list.refresh()));
  const description = "Plugins decode, filter, transform and aggregate messages, and decide for rules, in a sandbox.";
  fill(page.root, pageHeader("Plugins", { description, actions: upload() }),
    card({ title: "Your plugins" }, lists[0].element), ranking, card({ title: "Built in" }, lists[1].element));
}

/**
 * The inputs, rules, outputs and subscriptions that run a plugin, as far as the user may read them.
 * @param {any} plugin
 * @param {AbortSignal} signal
 */
async function findUses(plugin, signal) {
  const { name, builtIn } = plugin;
  const rules = worldOf(plugin) === "rule" ? await getAll(RULES, signal) : [];
  const [inputs, selectors] = await Promise.all([getAll(INPUTS, signal), getSelectors(signal)]);
  const implied = (/** @type {any} */ item) => [
    { plugin: (item.subscriptionFilter ?? item).typeFilter && "type-filter" },
    { plugin: item.fragmentsToCopy && "fragments-to-copy" },
  ];
  return [
    ...inputs.map((input) =>
      ({ ...pluginOfInput(input), kind: "Input", title: input.name, href: path`#/inputs/${input.name}` })),
    ...rules.map((rule) => ({ ...rule.plugin, kind: "Rule", title: rule.name, href: path`#/rules/${rule.name}` })),
    ...selectors.flatMap((item) => {
      const { noun, name: title, address: href } = describeSelector(item);
      const uses = [...stepsOf(item).map(({ use }) => use), ...implied(item)];
      return uses.map((use) => ({ ...use, kind: capitalize(noun), title, href }));
    }),
  ].filter(({ plugin, version }) => plugin === name && !version === Boolean(builtIn));
}

/**
 * @param {Page} page
 * @param {string} name
 */
async function renderDetail(page, name) {
  const target = PLUGINS + path`/${name}`;
  const plugin = await get(target, {}, page.signal);
  const versions = versionsOf(plugin).slice().reverse();
  const uses = await findUses(plugin, page.signal);
  const versionTarget = (/** @type {number | undefined} */ version) =>
    (version ? `${target}/versions/${version}` : target);

  /** @param {number} [version] */
  async function release(version) {
    const { passed, held, lastFault } = await request("POST", `${versionTarget(version)}/release`);
    toast(`Lifted the quarantine. Messages released: ${number(passed)}. Still held: ${number(held)}. ` +
      (lastFault?.reason ?? ""), held > 0 ? "warning" : "good");
    await page.reload();
  }

  /** @param {number} [version] All versions if absent. */
  const removeButton = (version) => deleteButton({
    what: version ? `version ${version}` : `all versions of ${name}`,
    consequence: "Download the file first if you have no other copy.",
    target: versionTarget(version),
    onDeleted: () => (version && versions.length > 1 ? page.reload() : navigate("#/plugins")),
    inRow: Boolean(version),
  });

  /** @param {any} version */
  async function save({ version, language }) {
    const response = await fetchPluginFile(name, version);
    download(`${name}.${language === "javascript" ? "js" : "wasm"}`, await response.blob());
  }

  const versionList = pagedTable({
    columns: [
      { title: "Version", cell: ({ version }) => h("strong", null, `v${version}`) },
      { title: "File", cell: ({ language, size }) => [language === "wasm" ? "Component, " : "Script, ", bytes(size)] },
      { title: "Uploaded", cell: ({ creationTime, author }) => [timeAgo(creationTime), " by ", isolate(author)] },
      { title: "Used by", cell: (version) => usedBy([version]) },
      [PLUGINS, INPUTS, OUTPUTS].some(canChange) && {
        title: "Actions",
        kind: "actions",
        cell: (item) => [
          button("Download", () => save(item), { small: true, label: `Download version ${item.version}` }),
          canEdit() && removeButton(item.version),
        ],
      },
    ],
    load: (pageNumber) => pageOf(versions, pageNumber),
    empty: () => null,
  });
  const useList = pagedTable({
    columns: [
      { title: "Name", cell: ({ title, href }) => h("a", { href }, title) },
      { title: "Kind", cell: ({ kind }) => kind },
      !plugin.builtIn && { title: "Version", kind: "number", cell: ({ version }) => `v${version}` },
    ],
    load: (pageNumber) => pageOf(uses, pageNumber),
    empty: () => usedBy(versions),
  });
  await Promise.all([plugin.builtIn || versionList.refresh(), useList.refresh()]);

  const problem = (/** @type {any} */ { version, quarantine, usage, inputs, subscriptions, rules }) => {
    const subject = version ? `Version ${version}` : "The plugin";
    if (!quarantine) {
      const fault = (inputs > 0 || subscriptions > 0 || rules > 0) && usage?.lastFault;
      return fault && notice("warning", `${subject} last failed `, timeAgo(fault.time), ": ", isolate(fault.reason));
    }
    return notice("bad", h("div", { class: "stack" },
      h("p", null, h("strong", null, `${subject} is in quarantine. `),
        "It failed too often in at least one item, whose messages now wait: ", isolate(quarantine.reason)),
      canEdit() && h("div", null, button("Lift the quarantine", () => release(version), { small: true }))));
  };
  const total = (/** @type {string} */ field) => sum(versions, ({ usage }) => usage?.[field]);
  const isEditable = canEdit() && !plugin.builtIn;
  fill(page.root,
    pageHeader(name, {
      parent: ["Plugins", "#/plugins"],
      status: [badge(worldOf(plugin), "info"), plugin.builtIn && badge("Built in")],
      actions: isEditable && [
        versions[0]?.language === "javascript" && worldOf(plugin) !== "rule" &&
          linkButton("Open in the workbench", path`#/workbench?plugin=${name}`, { icon: "code" }),
        button("Upload a new version", () => openUpload(page, name), { icon: "upload" }),
        removeButton(),
      ],
    }),
    versions.map(problem),
    h("div", { class: "stats" },
      stat("Messages", number(total("messages")), { detail: "since startup" }),
      stat("Dropped", number(total("dropped"))),
      stat("Faults", number(sum(versions, ({ usage }) => faultCount(usage)))),
      stat("CPU time", `${number(total("processorMicroseconds") / 1000)} ms`)),
    !plugin.builtIn && card({ title: "Versions" }, versionList.element),
    card({ title: "Used by" }, useList.element),
    pluginLogCard(name, page.signal));
}
