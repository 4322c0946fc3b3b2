// The values that devices have announced to a discovery input, and why some of them are not used.

import { get } from "../../lib/api.js";
import { h } from "../../lib/dom.js";
import { select } from "../../lib/form.js";
import { capitalize, number } from "../../lib/format.js";
import { pageFrom, pageQuery, pagedTable } from "../../lib/table.js";
import { badge, card, muted, showError } from "../../lib/ui.js";

/** @type {Record<string, import("../../lib/ui.js").Tone>} */
const STATES = { active: "good", waiting: "warning", refused: "bad", unusable: "neutral" };

/** @param {string | undefined} text */
const detail = (text) => text && h("small", { class: "detail" }, text);

/**
 * @param {string} target The input.
 * @param {import("../../lib/page.js").Page} page
 */
export function entitiesCard(target, { query, signal }) {
  const filter = select("", [["", "All"], ...Object.keys(STATES)], query.get("state"), { "aria-label": "State" });
  const list = pagedTable({
    columns: [
      { title: "Value", cell: ({ label, name, device }) => [h("strong", null, label ?? name), detail(device)] },
      { title: "State", cell: ({ state, reason }) => [badge(capitalize(state), STATES[state]), detail(reason)] },
      { title: "Topics", cell: ({ stateTopics, commandTopic }) =>
        [stateTopics.join(", "), detail(commandTopic && `Commands: ${commandTopic}`)] },
      { title: "Announced by", cell: ({ publisher, announcement }) => [publisher ?? "Unknown", detail(announcement)] },
    ],
    load: async (page) =>
      pageFrom(await get(`${target}/entities`, { state: filter.value, ...pageQuery(page) }, signal), "entities"),
    empty: () => muted("None."),
  });
  filter.addEventListener("input", () => list.refresh(1).catch(showError));
  return {
    element: card({ title: "Announced values", class: "inputs-entities", actions: filter }, list.element),
    /** @param {Record<string, number>} counts By state. */
    update(counts) {
      for (const option of [...filter.options].slice(1)) {
        option.text = `${capitalize(option.value)}: ${number(counts[option.value])}`;
      }
      return list.refresh();
    },
  };
}
