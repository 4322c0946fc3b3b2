// The page of one input: its counters, problems, messages and settings.

import { get, path } from "../../lib/api.js";
import { ON_FULL } from "../../lib/consumers.js";
import { deleteButton } from "../../lib/delete-button.js";
import { fill, h, isolate } from "../../lib/dom.js";
import { bytes, count, dateTime, number } from "../../lib/format.js";
import { describeSource, heldMessageButtons, webhookUrl } from "../../lib/inputs.js";
import { REFRESH_MS, every } from "../../lib/live.js";
import { navigate } from "../../lib/page.js";
import { payloadButton, payloadPreview } from "../../lib/payload.js";
import { pluginLink } from "../../lib/plugins.js";
import { INPUTS } from "../../lib/resources.js";
import { pageOf, pagedTable } from "../../lib/table.js";
import {
  card, codeBlock, copyable, emptyState, facts, linkButton, notice, pageHeader, stat, timeAgo,
} from "../../lib/ui.js";
import { INPUT_ON_FAULT, droppedMessages, newSecrets, stateBadge } from "./summary.js";

/** @import { Child } from "../../lib/dom.js" */

const MAX_LISTED_HELD = 100;

/** @param {any} message */
function viewButton(message) {
  const properties = Object.entries(message.properties ?? {}).map((entry) => h("div", null, entry.join(": ")));
  return payloadButton("Message", message, [
    ["Topic", message.topic],
    ["Received", dateTime(message.time)],
    ["Client ID", message.clientId],
    ["User", message.user],
    ["Properties", properties.length > 0 && properties],
    ["Source key", message.source],
    ["Fault", message.error],
  ]);
}

/**
 * A table of messages. They can be large, so they are only read again when `version` changes.
 * @param {() => Promise<any[]>} read
 * @param {boolean} showsFaults
 * @param {() => Child} empty
 */
function messageTable(read, showsFaults, empty) {
  /** @type {any[]} */
  let messages = [];
  let loadedVersion = "";
  const list = pagedTable({
    columns: [
      { title: "Topic", cell: ({ topic }) => h("code", null, topic) },
      { title: "Payload", cell: (/** @type {any} */ message) => payloadPreview(message) },
      showsFaults && { title: "Fault", cell: ({ error }) => h("span", { class: error ? "fault" : "muted" },
        error?.slice(0, 300) ?? "Waits behind an earlier message") },
      { title: "Received", cell: ({ time }) => timeAgo(time) },
      { title: "Actions", kind: "actions", cell: viewButton },
    ],
    load: (page) => pageOf(messages, page),
    empty,
  });
  return {
    element: list.element,
    async update(/** @type {string} */ version) {
      if (version !== loadedVersion) [messages, loadedVersion] = [await read(), version];
      await list.refresh();
    },
  };
}

/** @param {any} input */
function counters({ status, quotaBytes }) {
  const [held, dropped] = [status.heldMessages, droppedMessages(status)];
  const { fault: failed, quota: evicted, discarded } = status.dropped;
  const reasons = Object.entries({ failed, evicted, discarded })
    .flatMap(([reason, total]) => (total > 0 ? `${number(total)} ${reason}` : []));
  return [
    stat("Received", number(status.received), { detail: "since startup" }),
    stat("Decoded", number(status.decoded), { detail: `into ${count(status.objects, "object")}` }),
    stat("Waiting", number(status.waitingMessages), { detail: `${bytes(status.bytes)} of ${bytes(quotaBytes)} used` }),
    stat("Held", number(held), { tone: held > 0 ? "warning" : "neutral", detail: count(status.faults, "fault") }),
    stat("Dropped", number(dropped), { tone: dropped > 0 ? "warning" : "neutral", detail: reasons.join(", ") }),
    stat("Devices created", number(status.createdDevices)),
  ];
}

/** @param {{text: string, topic?: string}} entry */
function decoderNotice({ text, topic }) {
  return notice("info", "Notice: ", isolate(text), topic && [" (topic ", h("code", null, topic), ")"]);
}

/** @param {any} status */
function problems(status) {
  const { connectionError, storeError, lastFault, heldMessages, dropped, refused, notices, largestSender } = status;
  return [
    connectionError && notice("bad", "Cannot read the source, and keeps trying: ", isolate(connectionError)),
    storeError && notice("bad", "Cannot store decoded objects, and keeps trying: ", isolate(storeError)),
    dropped.quota + refused > 0 && notice("warning",
      `The input has been full: it evicted ${count(dropped.quota, "message")} and refused ${number(refused)}. `,
      largestSender && ["The largest sender was ", isolate(largestSender), ". "],
      "Discard held messages, or raise the quota."),
    status.behindSeconds && notice("warning", "Messages arrive faster than they are decoded."),
    lastFault && heldMessages === 0 && dropped.fault > 0 && notice("warning",
      `The last fault was at ${dateTime(lastFault.time)}: `, isolate(lastFault.reason), " ",
      viewButton(lastFault.message)),
    ...notices.map(decoderNotice),
  ].filter(Boolean);
}

/**
 * @param {any} input
 * @param {string} [secret]
 */
function webhookCard({ webhook }, secret) {
  return card({ title: "Webhook" },
    h("p", null, "POST to this URL with the header ", h("code", null, "Authorization: Bearer SECRET"),
      ". A path after the URL becomes the message's topic."),
    copyable(webhookUrl(webhook)),
    secret
      ? [notice("warning", "Copy the secret now. The gateway cannot show it again."), copyable(secret)]
      : h("p", { class: "muted" }, "The secret cannot be shown again. Edit the input to set a new one."));
}

/** @param {any} input */
function settingsCards(input) {
  const { name, broker, decoder } = input;
  const code = (/** @type {string} */ text) => text && h("code", null, text);
  const edit = linkButton("Edit", path`#/inputs/${name}/edit`, { small: true });
  return h("div", { class: "columns" },
    card({ title: "Source and limits", actions: edit }, facts([
      ["Source", describeSource(input)],
      ["Topic filter", code(input.topic)],
      ["User", broker?.user],
      ["Client ID", code(broker?.clientId ?? broker?.generatedClientId)],
      ["Source key", code(input.sourceKey)],
      ["On a fault", INPUT_ON_FAULT[input.onFault]],
      ["When full", ON_FULL[input.onFull]],
      ["New devices", input.createDevices ? `Create up to ${number(input.maxDevices)}` : "Treat as a fault"],
    ])),
    card({ title: "Decoder" },
      facts([["Plugin", pluginLink(decoder)]]),
      Object.keys(decoder.settings ?? {}).length > 0
        ? codeBlock(decoder.settings)
        : h("p", { class: "muted" }, "No settings.")));
}

/**
 * @param {import("../../lib/page.js").Page} page
 * @param {string} name
 */
export async function renderInput({ root, signal }, name) {
  const target = INPUTS + path`/${name}`;
  const readMessages = async (/** @type {string} */ list, query = {}) =>
    (await get(`${target}/${list}`, query, signal)).messages;
  const samples = messageTable(async () => (await readMessages("samples")).reverse(), false,
    () => emptyState("input", "No messages yet", "The input starts with the next message that matches its filter."));
  const held = messageTable(() => readMessages("held", { limit: MAX_LISTED_HELD }), true, () => null);
  const [state, heldSummary] = [h("span"), h("p", { class: "muted" })];
  const [stats, notices] = [h("div", { class: "stats" }), h("div", { class: "stack" })];
  let [actionCount, shownProblems] = [0, ""];

  async function refresh() {
    const input = await get(target, {}, signal);
    const { status } = input;
    const versionOfHeld = [status.heldMessages, status.faults, droppedMessages(status), actionCount].join();
    await Promise.all([samples.update(`${status.received}`), status.heldMessages > 0 && held.update(versionOfHeld)]);
    fill(state, stateBadge(status));
    fill(stats, counters(input));
    // Unchanged errors stay in place, so that the user can select them.
    const current = problems(status);
    const text = current.map((element) => element.textContent).join();
    if (text !== shownProblems) fill(notices, current);
    shownProblems = text;
    notices.hidden = current.length === 0;
    heldCard.hidden = status.heldMessages === 0;
    const summary = status.setAsideMessages === status.heldMessages
      ? "These messages were set aside, and later ones continue. Discard those that are damaged."
      : "Once the fault is fixed or its message discarded, these messages are decoded in order. Other sources continue.";
    fill(heldSummary, summary,
      status.heldMessages > MAX_LISTED_HELD && ` These are the oldest of ${number(status.heldMessages)}.`);
    return input;
  }

  const remove = deleteButton({
    what: `the input ${name}`,
    consequence: "Its waiting and held messages are deleted. Its devices and their data stay.",
    target,
    onDeleted: () => navigate("#/inputs"),
  });
  const heldActions = heldMessageButtons(name, () => {
    actionCount++;
    return refresh();
  });
  const heldCard = card({ title: "Held messages", actions: heldActions, class: "inputs-messages" },
    heldSummary, held.element);
  const input = await refresh();
  fill(root,
    pageHeader(name, { parent: ["Inputs", "#/inputs"], status: state, actions: [
      linkButton("Trace a message", path`#/trace?input=${name}`, { icon: "trace" }),
      linkButton("Edit the decoder", path`#/workbench?input=${name}`, { kind: "primary", icon: "code" }),
      remove,
    ] }),
    notices,
    input.webhook && webhookCard(input, newSecrets.get(name)),
    stats,
    heldCard,
    settingsCards(input),
    card({ title: "Last messages", class: "inputs-messages" }, samples.element));
  newSecrets.delete(name);
  every(REFRESH_MS, signal, refresh);
}
