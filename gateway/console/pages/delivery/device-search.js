// Finds a device by its name or an ID.

import { get } from "../../lib/api.js";
import { fill, h } from "../../lib/dom.js";
import { searchBox } from "../../lib/form.js";
import { button } from "../../lib/ui.js";

const MAX_RESULTS = 6;

/**
 * @param {AbortSignal} signal
 * @param {(device: any) => unknown} pick
 */
export function deviceSearch(signal, pick) {
  const results = h("div", { class: "stack", "aria-live": "polite" });
  results.style.marginTop = "8px";
  let latestText = "";
  const box = searchBox("Find a device by name or ID", async (text) => {
    latestText = text;
    if (text === "") return fill(results);
    const quoted = text.replaceAll("'", "''");
    const query = `name eq '*${quoted}*' or text eq '"${quoted.replaceAll('"', " ")}"'`;
    /** @type {{managedObjects: any[]}} */
    const { managedObjects } = await get("/inventory/managedObjects", { query, pageSize: MAX_RESULTS }, signal);
    if (text !== latestText) return;
    fill(results, managedObjects.length === 0 && h("p", { class: "muted" }, "No device matches."),
      managedObjects.map((device) => h("div", { class: "row" },
        button("Choose", () => {
          fill(results);
          box.querySelector("input")?.focus();
          return pick(device);
        }, { small: true, label: `Choose ${device.name ?? device.id}` }),
        h("span", null, device.name), h("span", { class: "muted" }, device.id))));
  });
  // Enter would submit the form around the box.
  box.addEventListener("keydown", (event) => event.key === "Enter" && event.preventDefault());
  return h("div", null, box, results);
}
