// Bridges to other MQTT brokers: their states, and their form.

import { get, path, request } from "../lib/api.js";
import { deleteButton } from "../lib/delete-button.js";
import { fill, h } from "../lib/dom.js";
import { form, nameField } from "../lib/form.js";
import { MIB, capitalize, number } from "../lib/format.js";
import { keepLoaded } from "../lib/live.js";
import { navigate } from "../lib/page.js";
import { patch } from "../lib/patch.js";
import { BRIDGES, canChange, checkIsNew, requireChange } from "../lib/resources.js";
import { badge, card, emptyState, facts, linkButton, notice, pageHeader, toast } from "../lib/ui.js";
import { connectionEditor } from "./outputs/editor.js";
import { MQTT_CONNECTION, QOS, YES_OR_NO } from "./outputs/kinds.js";

/** @import { Page } from "../lib/page.js" */

const LIST = "#/bridges";
/** @type {Record<string, import("../lib/ui.js").Tone>} */
const TONES = { connected: "good", failing: "bad" };

/** @type {Record<string, Partial<import("./outputs/kinds.js").Field>>} */
const FIELDS = {
  uri: { example: "mqtts://broker.example" },
  out: { label: "Send", type: "lines", example: "sensors/#", hint: "Topic filters, one per line." },
  in: { label: "Receive", type: "lines", example: "cmnd/#" },
  localPrefix: { label: "Prefix on this broker" },
  remotePrefix: { label: "Prefix on the other broker", example: "site1/" },
  topics: { label: "Filters with their own settings", type: "json", hint: "As in the site file, in JSON." },
  enabled: { label: "Enabled", type: YES_OR_NO },
  fallbackUris: { label: "Fallback addresses", type: "lines", hint: "One per line, tried in order. Limits QoS to 1." },
  roundRobin: { label: "Stay at a fallback until it fails", type: YES_OR_NO, needs: "fallbackUris" },
  notificationTopic: { label: "Notification topic", example: "site1/online", hint: "1 while connected, otherwise 0." },
  notificationsLocalOnly: { label: "Notify only this broker", type: YES_OR_NO, needs: "notificationTopic" },
  maxQos: { label: "Highest QoS", type: QOS },
  queueQos0: { label: "Queue QoS 0 in an outage", type: YES_OR_NO },
  queueBytes: { label: "Queue in MiB", type: "number", scale: MIB, example: "Default" },
};

/**
 * @param {any} bridge
 * @param {"in" | "out"} direction
 */
function filtersOf(bridge, direction) {
  /** @type {any[]} */
  const topics = [...bridge.topics ?? []];
  for (const filter of bridge[direction] ?? []) topics.push({ filter, direction });
  const lines = topics.filter((topic) => ["both", direction].includes(topic.direction)).map((topic) => {
    const { filter, localPrefix = "", remotePrefix = "" } = { ...bridge, ...topic };
    return h("div", null, localPrefix + filter, localPrefix !== remotePrefix && ` (remote: ${remotePrefix + filter})`);
  });
  return lines.length > 0 && lines;
}

/**
 * @param {any} bridge
 * @param {() => unknown} onDeleted
 */
function bridgeCard(bridge, onDeleted) {
  const { name, uri, status } = bridge;
  const actions = canChange(BRIDGES) && [
    linkButton("Edit", LIST + path`/${name}/edit`, { small: true }),
    deleteButton({
      what: `the bridge ${name}`,
      consequence: "Its waiting messages are deleted.",
      target: BRIDGES + path`/${name}`,
      onDeleted,
      inRow: true,
    }),
  ];
  const title = [name, " ", badge(capitalize(status.state), TONES[status.state])];
  return h("div", { "data-key": name }, card({ title, actions },
    status.error && notice("bad", status.error),
    status.primaryError && notice("warning", `The bridge uses a fallback address. ${status.primaryError}`),
    facts([
      ["Address", uri],
      ["Fallback addresses", bridge.fallbackUris?.join(", ")],
      ["Connected to", bridge.fallbackUris && status.activeUri],
      ["Notification topic", bridge.notificationTopic],
      ["Protocol", status.protocol],
      ["Sends", filtersOf(bridge, "out")],
      ["Receives", filtersOf(bridge, "in")],
      ["Messages", ["sent", "received", "queued", "dropped"].map((key) => `${number(status[key])} ${key}`).join(", ")],
      ["Last dropped", status.lastDrop],
    ])));
}

/** @param {Page} page */
async function renderList({ root, signal }) {
  const list = h("div", { class: "stack" });
  async function refresh() {
    /** @type {{bridges: any[]}} */
    const { bridges } = await get(BRIDGES, {}, signal);
    patch(list, bridges.map((bridge) => bridgeCard(bridge, refresh)),
      bridges.length === 0 && card({}, emptyState("bridge", "No bridges yet")));
  }
  await keepLoaded({ refresh }, signal);
  const description = "A bridge exchanges MQTT messages with another broker, and queues them during an outage.";
  const actions = canChange(BRIDGES) && linkButton("New bridge", `${LIST}?new=true`, { kind: "primary", icon: "plus" });
  fill(root, pageHeader("Bridges", { description, actions }), list);
}

/**
 * @param {Page} page
 * @param {string} [name] Of the bridge to change.
 */
async function renderForm({ root, signal }, name = "") {
  requireChange(BRIDGES);
  const read = async () => (name ? { ...await get(BRIDGES + path`/${name}`, {}, signal), status: undefined } : {});
  const opened = await read();
  const main = ["uri!", "user", "password", "out", "in", ...opened.topics ? ["topics"] : []];
  const more = [...Object.keys(FIELDS), ...MQTT_CONNECTION];
  const editor = connectionEditor("Other broker", { main, more, fields: FIELDS }, opened);

  /** @param {Record<string, string>} values */
  async function submit(values) {
    if (!name) await checkIsNew(BRIDGES, "bridge", values.name);
    await request("PUT", BRIDGES + path`/${name || values.name}`, { json: editor.read(values) });
    toast("Saved the bridge.");
    navigate(LIST);
  }

  const element = form({
    submitText: name ? "Save" : "Create bridge",
    draftName: `bridge:${name}`,
    original: { opened, read },
    cancel: LIST,
    submit,
    update: editor.update,
  }, !name && card({}, nameField()), editor.element);
  element.classList.add("narrow");
  fill(root, pageHeader(name ? `Edit ${name}` : "New bridge", { parent: ["Bridges", LIST] }), element);
}

/** @param {Page} page */
export async function render(page) {
  const [, name, view] = page.segments;
  return view === "edit" || page.query.has("new") ? renderForm(page, name) : renderList(page);
}
