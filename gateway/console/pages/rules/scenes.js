// The buttons on Home that run the pinned rules.

import { get } from "../../lib/api.js";
import { h } from "../../lib/dom.js";
import { every } from "../../lib/live.js";
import { patch } from "../../lib/patch.js";
import { ruleTitle, runRule } from "../../lib/rules.js";
import { button } from "../../lib/ui.js";
import { compareNames } from "../../lib/values.js";

const REFRESH_MS = 30_000;

/** @param {AbortSignal} signal */
export async function sceneButtons(signal) {
  const element = h("section", { class: "row scenes", "aria-label": "Scenes" });

  async function refresh() {
    /** @type {{scenes: {name: string, label?: string}[]}} */
    const { scenes } = await get("/tidegate/v1/scenes", {}, signal);
    scenes.sort((a, b) => compareNames(ruleTitle(a), ruleTitle(b)));
    element.hidden = scenes.length === 0;
    patch(element, scenes.map((scene) => {
      const control = button(ruleTitle(scene), () => runRule(scene), { icon: "play" });
      control.dataset.key = JSON.stringify(scene);
      return control;
    }));
  }

  await refresh();
  every(REFRESH_MS, signal, refresh);
  return element;
}
