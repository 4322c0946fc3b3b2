// What an operator does for the whole gateway: backups, and the private addresses that it may connect to.

import { get, path, request, send } from "../lib/api.js";
import { deleteButton } from "../lib/delete-button.js";
import { fill, h } from "../lib/dom.js";
import { field, form, input } from "../lib/form.js";
import { DESTINATIONS } from "../lib/resources.js";
import { table } from "../lib/table.js";
import { button, card, code, download, muted, notice, pageHeader, row } from "../lib/ui.js";

/** @import { Page } from "../lib/page.js" */

/** The gateway copies the whole database before it answers, which is slow on an SD card. */
const BACKUP_TIMEOUT_MS = 3_600_000;

async function downloadBackup() {
  const response = await send("POST", "/tidegate/v1/backup", { timeoutMs: BACKUP_TIMEOUT_MS });
  download(`tidegate-${new Date().toISOString().split("T")[0]}.db`, await response.blob());
}

/** @param {Page} page */
async function destinationsCard({ signal, reload }) {
  const { destinations, locked, configuredNetworks } = await get(DESTINATIONS, {}, signal);
  const removeButton = (/** @type {string} */ destination) => deleteButton({
    verb: ["Remove", "Removed"],
    what: `the address ${destination}`,
    consequence: "The gateway stops using it. Messages for it wait in their queues.",
    target: DESTINATIONS + path`/${destination}`,
    onDeleted: reload,
    inRow: true,
  });
  /** @param {Record<string, string>} values */
  async function submit({ destination }) {
    await request("PUT", DESTINATIONS + path`/${destination.trim()}`);
    await reload();
  }
  return card({ title: "Allowed destinations" },
    muted("Outputs, inputs and bridges connect to a private address only if it is allowed. ",
      configuredNetworks.length > 0 && `The configuration file allows ${configuredNetworks.join(", ")}.`),
    destinations.length > 0 && table([
      { title: "Address", cell: code },
      { title: "Actions", kind: "actions", cell: removeButton },
    ], destinations),
    locked ? notice("info", "Only the configuration file can allow addresses, because it sets push.lock_destinations.")
      : form({ submitText: "Allow", submit },
        field("Host and port", input("destination", "", { required: true, placeholder: "192.168.1.20:8086" }))));
}

/** @param {Page} page */
export async function render(page) {
  fill(page.root, pageHeader("Settings"), h("div", { class: "stack narrow" },
    card({ title: "Backup" },
      muted("A copy of the database, with all data, users and secrets. Keep it in a safe place, together with the ",
        "configuration file and the folder ", code("keys"), ", which it does not contain."),
      row(button("Download a backup", downloadBackup, { icon: "download" }))),
    await destinationsCard(page)));
}
