// The workbench: write or configure a plugin, see what it makes of real messages, and roll it out.

import { fill } from "../lib/dom.js";
import { PLUGINS, getAll, selectorIn } from "../lib/resources.js";
import { showBench } from "./workbench/bench.js";
import { chooser } from "./workbench/chooser.js";
import { inputTarget, newInputTarget, pluginTarget, selectorTarget } from "./workbench/targets.js";

/** @param {import("../lib/page.js").Page} page */
export async function render(page) {
  const { query, signal } = page;
  const { input, step, plugin, topic, webhook } = Object.fromEntries(query);
  const selector = selectorIn(query);
  const hasTarget = input || selector || plugin || topic || webhook !== undefined;
  if (!hasTarget) return fill(page.root, await chooser(signal));
  const plugins = await getAll(PLUGINS, signal);
  const target = await (input ? inputTarget(input, signal)
    : selector ? selectorTarget(selector, step, plugins, signal)
    : plugin ? pluginTarget(plugin, signal)
    : newInputTarget(topic, signal));
  await showBench(page, target, plugins);
}
