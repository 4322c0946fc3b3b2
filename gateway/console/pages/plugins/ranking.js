// The uses of plugins, ranked by their cost, with a bar for each use's share in the tenant's total.

import { get } from "../../lib/api.js";
import { select } from "../../lib/form.js";
import { bytes, capitalize, number } from "../../lib/format.js";
import { pageOf, pagedTable } from "../../lib/table.js";
import { badge, card, meter, muted, row } from "../../lib/ui.js";

const PLUGIN_USES = "/tidegate/v1/plugin-uses";

/** @type {{key: string, title: string, field: string, format: (amount: number) => string}[]} */
const COSTS = [
  { key: "cpu", title: "CPU time", field: "processorMicroseconds", format: (time) => `${number(time / 1000)} ms` },
  { key: "memory", title: "Memory", field: "memoryBytes", format: bytes },
  { key: "state", title: "State", field: "stateBytes", format: bytes },
  { key: "faults", title: "Faults", field: "faults", format: number },
];

/** @param {any} use */
function itemCell({ usedBy: { kind, id, name }, quarantined }) {
  return row(`${capitalize(kind)} ${name ?? id}`, quarantined && badge("Quarantined", "bad"));
}

/**
 * Returns no card while no plugin is in use.
 * @param {AbortSignal} signal
 */
export async function rankingCard(signal) {
  let ranking = await get(PLUGIN_USES, {}, signal);
  if (ranking.uses.length === 0) return null;
  const list = pagedTable({
    columns: [
      { title: "Used by", cell: itemCell },
      { title: "Plugin", cell: ({ plugin, version }) => [plugin, version && muted(` v${version}`)] },
      ...COSTS.map(({ key, title, field, format }) => ({
        title,
        cell: (/** @type {any} */ { cost }) =>
          [meter(cost[field] / (ranking.total[field] || 1), key === "faults" ? "bad" : "info"), format(cost[field])],
      })),
    ],
    load: (pageNumber) => pageOf(ranking.uses, pageNumber),
    empty: () => null,
  });
  await list.refresh();
  /** @type {[string, string][]} */
  const choices = COSTS.map(({ key, title }) => [key, title]);
  const order = select("sortBy", [["cost", "Total cost"], ...choices], "cost", {
    "aria-label": "Rank by",
    onchange: async () => {
      ranking = await get(PLUGIN_USES, { sortBy: order.value }, signal);
      await list.refresh();
    },
  });
  return card({ title: "Most expensive uses", actions: order }, list.element);
}
