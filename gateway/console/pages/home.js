// The first page: what needs attention, the pinned values, and one page of devices.

import { discoveryOffers } from "../lib/discovery.js";
import { fill } from "../lib/dom.js";
import { every } from "../lib/live.js";
import { hasRole } from "../lib/session.js";
import { siteLoader } from "../lib/sites.js";
import { card, emptyState, linkButton, pageHeader } from "../lib/ui.js";
import { attentionSection } from "./home/attention.js";
import { REFRESH_MS, deviceSections } from "./home/devices.js";
import { createGuide } from "./home/guide.js";
import { sceneButtons } from "./rules/scenes.js";

/** @param {import("../lib/page.js").Page} page */
export async function render(page) {
  const { root, signal } = page;
  const loadSites = siteLoader(signal);
  const attention = attentionSection(signal, loadSites);
  const [overview, devices, scenes] = await Promise.all([
    attention.refresh(),
    hasRole("INVENTORY_READ") && deviceSections(page, { loadSites }),
    sceneButtons(signal),
  ]);
  const guide = createGuide(overview);
  guide?.update(overview);
  root.classList.add("home");
  fill(root, pageHeader("Home"), discoveryOffers(signal), attention.element, scenes,
    devices || card({}, emptyState("user", "Your roles do not show devices",
      "An administrator can grant ROLE_INVENTORY_READ and ROLE_MEASUREMENT_READ.",
      linkButton("Show the system", "#/system"))),
    guide?.element);
  every(REFRESH_MS, signal, () => attention.refresh().then(guide?.update));
}
