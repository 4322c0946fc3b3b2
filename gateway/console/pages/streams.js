// Streams, their settings and their latest values.

import { get, path } from "../lib/api.js";
import { deleteButton } from "../lib/delete-button.js";
import { fill, h, isolate } from "../lib/dom.js";
import { field, form, input } from "../lib/form.js";
import { bytes, count, dateTime, duration, number } from "../lib/format.js";
import { REFRESH_MS, every } from "../lib/live.js";
import { navigate } from "../lib/page.js";
import { NEARLY_FULL } from "../lib/resources.js";
import { hasRole } from "../lib/session.js";
import { pageOf, pagedTable } from "../lib/table.js";
import { badge, card, code, emptyState, facts, linkButton, notice, pageHeader, stat } from "../lib/ui.js";
import { STREAMS, renderStreamForm } from "./streams/form.js";
import { latestValuesCard } from "./streams/latest-values.js";

/** @import { Page } from "../lib/page.js" */

const DESCRIPTION = "Logs of messages that DSH clients and local services share, with the latest value of each topic.";

const isAdmin = () => hasRole("TIDEGATE_STREAM_ADMIN");

/** @param {any} stream */
function tenantsOf({ tenants }) {
  return tenants ? tenants.join(", ") || "None" : badge("All tenants", "warning");
}

/** @param {any} stream */
function isNearlyFull({ latest }) {
  return latest.bytes >= NEARLY_FULL * latest.limitBytes;
}

/**
 * The state of the Kafka cluster. Hidden if the gateway has none, or if the user may not see it.
 * @param {AbortSignal} signal
 */
function kafkaNotices(signal) {
  const element = h("div", { class: "stack", hidden: true });
  async function refresh() {
    /** @type {{parts: {part: string, state: string, about: string}[]}} */
    const { parts } = await get("/tidegate/v1/status", {}, signal);
    const lines = parts.filter(({ part }) => part === "kafka");
    element.hidden = lines.length === 0;
    fill(element, lines.map(({ state, about }) =>
      notice(state === "ok" ? "good" : "warning", h("strong", null, "Kafka: "), isolate(about))));
  }
  if (hasRole("TIDEGATE_METRICS_READ", "TIDEGATE_OPERATOR")) {
    refresh().catch(() => {});
    every(3 * REFRESH_MS, signal, refresh);
  }
  return element;
}

/** @param {Page} page */
async function renderList({ root, signal }) {
  const create = () => linkButton("New stream", "#/streams?new=true", { kind: "primary", icon: "plus" });
  const list = pagedTable({
    columns: [
      { title: "Name", cell: ({ name }) => h("a", { href: path`#/streams/${name}` }, name) },
      { title: "Tenants", cell: tenantsOf },
      { title: "Retention", cell: ({ retention }) => `${duration(retention.seconds)} or ${bytes(retention.bytes)}` },
      { title: "Partitions", kind: "number", cell: ({ partitions }) => partitions },
      { title: "Latest values", kind: "number", cell: (stream) => [
        isNearlyFull(stream) && [badge("Nearly full", "warning"), " "],
        stream.canRetain ? number(stream.latest.values) : "Not kept",
      ] },
    ],
    load: async (page) => pageOf((await get(STREAMS, {}, signal)).streams, page),
    empty: () => emptyState("stream", "No streams yet",
      "You need a stream for clients of the DSH Messaging API, or to share messages with Kafka.",
      create()),
  });
  await list.refresh();
  fill(root,
    pageHeader("Streams", { description: DESCRIPTION, actions: create() }),
    kafkaNotices(signal),
    card({}, list.element));
  every(REFRESH_MS, signal, list.refresh);
}

/**
 * Only stream administrators may list streams, so other users enter a name.
 * @param {Page} page
 */
function renderLookup({ root }) {
  fill(root,
    pageHeader("Streams", { description: DESCRIPTION }),
    card({ title: "Open a stream", class: "narrow" },
      form({ submitText: "Open", submit: ({ name }) => navigate(path`#/streams/${name.trim()}`) },
        field("Stream name", input("name", "", { required: true }),
          "Listing streams needs ROLE_TIDEGATE_STREAM_ADMIN."))));
}

/** @param {any} stream */
function summary(stream) {
  const { latest, retention, partitioner } = stream;
  const key = partitioner.topicLevel ? `the first ${count(partitioner.topicLevel, "level")}` : "the whole topic";
  return [
    stat("Latest values", stream.canRetain ? number(latest.values) : "Not kept"),
    stat("Memory for values", bytes(latest.bytes),
      { detail: `of ${bytes(latest.limitBytes)}`, tone: isNearlyFull(stream) ? "warning" : "neutral" }),
    stat("Retention", duration(retention.seconds), { detail: `or ${bytes(retention.bytes)} of records` }),
    stat("Partitions", stream.partitions, { detail: `by ${key}` }),
  ];
}

/**
 * @param {Page} page
 * @param {string} name
 */
async function renderStream(page, name) {
  const { root, signal } = page;
  const target = STREAMS + path`/${name}`;
  const stream = isAdmin() && await get(target, {}, signal);
  const stats = stream && h("div", { class: "stats" }, summary(stream));
  if (stats) every(REFRESH_MS, signal, async () => fill(stats, summary(await get(target, {}, signal))));

  const remove = deleteButton({
    what: `the stream ${name}`,
    consequence: "All its records and latest values on this gateway are deleted.",
    target,
    onDeleted: () => navigate("#/streams"),
  });

  fill(root,
    pageHeader(name, { parent: ["Streams", "#/streams"], actions: [
      hasRole("TIDEGATE_INPUT_ADMIN") && hasRole("TIDEGATE_STREAM_DATA") &&
        linkButton("Create an input", path`#/inputs?new=true&stream=${name}`, { icon: "input" }),
      stream && linkButton("Edit", path`#/streams/${name}/edit`),
      stream && remove,
    ] }),
    kafkaNotices(signal),
    stats,
    stream && card({ title: "Settings" }, facts([
      ["MQTT topics", code(`/tt/${name}/#`)],
      ["Tenants", tenantsOf(stream)],
      ["Created", dateTime(stream.creationTime)],
    ])),
    stream.canRetain !== false && (hasRole("TIDEGATE_STREAM_DATA") ? await latestValuesCard(page, target)
      : notice("info", "Reading the latest values needs ROLE_TIDEGATE_STREAM_DATA.")));
}

/** @param {Page} page */
export async function render(page) {
  const [, name, view] = page.segments;
  if (name) return view === "edit" ? renderStreamForm(page, name) : renderStream(page, name);
  if (!isAdmin()) return renderLookup(page);
  return page.query.has("new") ? renderStreamForm(page) : renderList(page);
}
