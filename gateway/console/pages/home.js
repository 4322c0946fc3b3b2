// The first page: what needs attention, the pinned values, and one page of devices.

import { get } from "../lib/api.js";
import { discoveryOffers } from "../lib/discovery.js";
import { fill, h } from "../lib/dom.js";
import { every } from "../lib/live.js";
import { patch } from "../lib/patch.js";
import { hasRole } from "../lib/session.js";
import { card, emptyState, linkButton, pageHeader } from "../lib/ui.js";
import { loadDeviceProblems } from "./home/attention.js";
import { REFRESH_MS, deviceSections } from "./home/devices.js";
import { createGuide } from "./home/guide.js";
import { awaitsApproval, problemsCard } from "./overview/health.js";

/** @param {import("../lib/page.js").Page} page */
export async function render(page) {
  const { root, signal } = page;
  const attention = h("div", { class: "overview-part" });

  async function refreshAttention() {
    const [overview, ofDevices] =
      await Promise.all([get("/tidegate/v1/overview", {}, signal), loadDeviceProblems(signal)]);
    // Approvals have their own notice.
    const { health } = /** @type {import("./overview/types.js").Overview} */ (overview);
    if (health) health.parts = health.parts.filter((check) => !awaitsApproval(check));
    patch(attention, problemsCard(overview, ofDevices));
    return overview;
  }

  const [overview, devices] =
    await Promise.all([refreshAttention(), hasRole("INVENTORY_READ") && deviceSections(page)]);
  const guide = createGuide(overview);
  guide?.update(overview);
  fill(root, pageHeader("Home"), discoveryOffers(signal), attention,
    devices || card({}, emptyState("user", "Your roles do not show devices",
      "An administrator can grant ROLE_INVENTORY_READ and ROLE_MEASUREMENT_READ.",
      linkButton("Show the system", "#/system"))),
    guide?.element);
  every(REFRESH_MS, signal, () => refreshAttention().then(guide?.update));
}
