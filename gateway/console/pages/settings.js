// What an operator does for the whole gateway: retention, backups, and the private addresses that it may connect to.

import { get, path, request, send } from "../lib/api.js";
import { deleteButton } from "../lib/delete-button.js";
import { fill, h } from "../lib/dom.js";
import { field, form, input } from "../lib/form.js";
import { bytes, capitalize, count, dateTime } from "../lib/format.js";
import { DESTINATIONS, RULES, canChange } from "../lib/resources.js";
import { retentionFacts } from "../lib/retention.js";
import { table } from "../lib/table.js";
import { button, card, code, confirmAction, download, facts, muted, notice, pageHeader, row, toast } from "../lib/ui.js";
import { siteBar } from "./rules/site.js";

/** @import { Page } from "../lib/page.js" */

const RETENTION = "/tidegate/v1/retention";
/** The gateway copies the whole database before it answers, which is slow on an SD card. */
const BACKUP_TIMEOUT_MS = 3_600_000;
const NOTICE = "notice: ";

async function downloadBackup() {
  const response = await send("POST", "/tidegate/v1/backup", { timeoutMs: BACKUP_TIMEOUT_MS });
  download(`tidegate-${new Date().toISOString().split("T")[0]}.db`, await response.blob());
}

/** @param {Page} page */
async function historyCard({ signal, reload }) {
  const retention = await get(RETENTION, {}, signal);
  const { measurementsDays, setBy, configuredDays, databaseUsedBytes } = retention;
  /** @param {Record<string, string>} values */
  async function submit({ days }) {
    const json = { measurementsDays: days === "" ? null : Number(days) };
    const { deletes } = await request("PUT", RETENTION, { json, query: { dryRun: true } });
    if (deletes) {
      const consequence = `All history from before ${dateTime(deletes.before)} is deleted for good: ` +
        `about ${count(deletes.readings, "reading")}${deletes.events ? `, and ${deletes.events} events or alarms` : ""}.`;
      if (!(await confirmAction("Delete older history?", consequence, "Delete"))) return;
    }
    await request("PUT", RETENTION, { json });
    toast("Saved how long history is kept.");
    await reload();
  }
  const fallback = configuredDays ? `the configuration's ${count(configuredDays, "day")}` : "the default";
  const days = input("days", setBy === "operator" ? measurementsDays : "", { type: "number", min: 1, max: 36_500 });
  return card({ title: "History" },
    facts([
      ...retentionFacts(retention),
      ["Database size", databaseUsedBytes !== null && bytes(databaseUsedBytes)],
    ]),
    form({ submitText: "Save", submit },
      field("Days to keep", days, `For the readings, events and cleared alarms of all devices. Leave it empty for ${fallback}.`)));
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

/** @typedef {{part: string, state: string, about: string}} StatusPart */

/** @param {StatusPart[]} parts */
function backupCard(parts) {
  const daily = parts.find(({ part }) => part === "backup");
  const tone = daily?.about.startsWith(NOTICE) ? "warning" : "good";
  return card({ title: "Backup" },
    daily && notice(daily.state === "ok" ? tone : "bad", capitalize(daily.about.replace(NOTICE, ""))),
    muted("The download is a copy of the database, with all data, users and secrets. To include the keys and the ",
      "configuration, run ", code("tidegate backup --complete FILE"), "."),
    row(button("Download a backup", downloadBackup, { icon: "download" })));
}

/** @param {StatusPart[]} parts */
function tlsCard(parts) {
  const lines = parts.filter(({ part }) => part === "tls");
  // A line about the user's own files begins with their setting.
  const localCa = lines.find(({ about }) => !/^(http|mqtt)\./.test(about));
  return lines.length > 0 && card({ title: "TLS" },
    lines.map((line) => muted(line === localCa ? `Local CA: ${line.about}` : line.about)),
    localCa && row(h("a", { href: "../ca.pem", download: "ca.pem" }, "Download the CA certificate")));
}

/** @param {Page} page */
export async function render(page) {
  const { parts } = await get("/tidegate/v1/status", {}, page.signal);
  fill(page.root, pageHeader("Settings"), h("div", { class: "stack narrow" },
    await historyCard(page),
    canChange(RULES) && card({ title: "Time zone" }, await siteBar(page.signal)),
    backupCard(parts),
    tlsCard(parts),
    await destinationsCard(page)));
}
