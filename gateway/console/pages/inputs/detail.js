// The page of one input: its counters, problems, messages and settings.

import { get, path } from "../../lib/api.js";
import { deleteButton } from "../../lib/delete-button.js";
import { approvalNotice } from "../../lib/discovery.js";
import { fill, h, isolate } from "../../lib/dom.js";
import { bytes, count, dateTime, number } from "../../lib/format.js";
import { heldCard, messageButton, messageTable } from "../../lib/held-messages.js";
import { INPUT_KINDS, canUseKind, hasChosenPlugin, inputFacts, kindOfInput, pluginOfInput } from "../../lib/inputs.js";
import { REFRESH_MS, every } from "../../lib/live.js";
import { navigate } from "../../lib/page.js";
import { pluginLink } from "../../lib/plugins.js";
import { INPUTS, canChange } from "../../lib/resources.js";
import { card, code, codeBlock, emptyState, facts, linkButton, muted, notice, pageHeader, stat } from "../../lib/ui.js";
import { commandsCard } from "./commands.js";
import { entitiesCard } from "./entities.js";
import { framesCard } from "./frames.js";
import { droppedMessages, justSaved, stateBadge } from "./summary.js";
import { testReadCard } from "./test-read.js";

/** @param {{isConnected: boolean, connections: number, restarts: number}} driver */
function connectionStat({ isConnected, connections, restarts }) {
  const detail = [`opened ${count(connections, "time")}`, restarts > 0 && `, ${count(restarts, "driver restart")}`];
  return stat("Connection", isConnected ? "Open" : "Closed", { tone: isConnected ? "good" : "bad", detail });
}

/** @param {any} input */
function counters({ status, quotaBytes }) {
  const [held, dropped] = [status.heldMessages, droppedMessages(status)];
  const { fault: failed, quota: evicted, discarded } = status.dropped;
  const reasons = Object.entries({ failed, evicted, discarded })
    .flatMap(([reason, total]) => (total > 0 ? `${number(total)} ${reason}` : []));
  return [
    status.driver && connectionStat(status.driver),
    stat("Received", number(status.received), { detail: "since startup" }),
    stat("Decoded", number(status.decoded), { detail: `into ${count(status.objects, "object")}` }),
    stat("Waiting", number(status.waitingMessages), { detail: `${bytes(status.bytes)} of ${bytes(quotaBytes)} used` }),
    stat("Held", number(held), { tone: held > 0 ? "warning" : "neutral", detail: count(status.faults, "fault") }),
    stat("Dropped", number(dropped), { tone: dropped > 0 ? "warning" : "neutral", detail: reasons.join(", ") }),
    !status.driver && stat("Devices created", number(status.createdDevices)),
  ];
}

/** @param {{text: string, topic?: string}} entry */
function decoderNotice({ text, topic }) {
  // The API writes both parts of a value's name, even if they are equal.
  const plain = text.replace(/ the series (.+)\.\1 of /, " the value $1 of ");
  return notice("info", "Notice: ", isolate(plain), topic && [" (topic ", code(topic), ")"]);
}

/** @param {any} status */
function problems(status) {
  const { connectionError, storeError, lastFault, heldMessages, dropped, refused, notices, largestSender } = status;
  return [
    connectionError && notice("bad", "Cannot read the source, and keeps trying: ", isolate(connectionError)),
    ...(status.problems ?? []).map((/** @type {string} */ text) => notice("warning", isolate(text))),
    storeError && notice("bad", "Cannot store decoded objects, and keeps trying: ", isolate(storeError)),
    dropped.quota + refused > 0 && notice("warning",
      `The input has been full: it evicted ${count(dropped.quota, "message")} and refused ${number(refused)}. `,
      largestSender && ["The largest sender was ", isolate(largestSender), ". "],
      "Discard held messages, or raise the quota."),
    status.behindSeconds && notice("warning", "Messages arrive faster than they are decoded."),
    lastFault && heldMessages === 0 && dropped.fault > 0 && notice("warning",
      `The last fault was at ${dateTime(lastFault.time)}: `, isolate(lastFault.reason), " ",
      lastFault.message && messageButton(lastFault.message)),
    ...notices.map(decoderNotice),
  ];
}

/** @param {any} input */
function canEdit(input) {
  return canChange(INPUTS) && canUseKind(kindOfInput(input));
}

/** @param {any} input */
function settingsCards(input) {
  const use = pluginOfInput(input);
  const edit = canEdit(input) && linkButton("Edit", path`#/inputs/${input.name}/edit`, { small: true });
  return [
    card({ title: "Source and limits", actions: edit }, facts(inputFacts(input))),
    hasChosenPlugin(input) && card({ title: input.driver ? "Driver" : "Decoder" },
      facts([["Plugin", pluginLink(use)]]),
      Object.keys(use.settings ?? {}).length > 0 ? codeBlock(use.settings) : muted("No settings.")),
  ];
}

/** @param {any} input */
function editPluginLink({ name, driver }) {
  return driver
    ? linkButton("Edit the driver", path`#/inputs/${name}/edit`, { kind: "primary" })
    : linkButton("Edit the decoder", path`#/workbench?input=${name}`, { kind: "primary", icon: "code" });
}

/**
 * @param {import("../../lib/page.js").Page} page
 * @param {string} name
 */
export async function renderInput(page, name) {
  const { root, signal } = page;
  const isAdmin = canChange(INPUTS);
  const target = INPUTS + path`/${name}`;
  const samples = messageTable(false, async () => (await get(`${target}/samples`, {}, signal)).messages.reverse(),
    () => emptyState("input", "No messages yet", "The input starts with the next message from its source."));
  const held = heldCard(target, signal, refresh);
  const entities = entitiesCard(target, page);
  const state = h("span");
  const [stats, notices] = [h("div", { class: "stats" }), h("div", { class: "stack" })];
  const settings = h("div", { class: "columns" });
  let shownProblems = "";
  let shownSettings = "";

  async function refresh() {
    const input = await get(target, {}, signal);
    const { status } = input;
    const version = [status.faults, droppedMessages(status)].join();
    const isSetAside = status.setAsideMessages === status.heldMessages;
    await Promise.all([
      isAdmin && samples.update(`${status.received}`),
      isAdmin && held.update(status.heldMessages, version, isSetAside),
      input.discovery && entities.update(status.discovery),
    ]);
    fill(state, stateBadge(status));
    fill(stats, counters(input));
    // Unchanged errors stay in place, so that the user can select them.
    const approval = input.discovery && approvalNotice([{ name, ...status.discovery }], refresh);
    const current = [approval, ...problems(status)].filter(Boolean);
    const text = current.map((element) => element.textContent).join();
    if (text !== shownProblems) fill(notices, current);
    shownProblems = text;
    notices.hidden = current.length === 0;
    const currentSettings = JSON.stringify({ ...input, status: undefined });
    if (currentSettings !== shownSettings) fill(settings, settingsCards(input));
    shownSettings = currentSettings;
    return input;
  }

  const remove = deleteButton({
    what: `the input ${name}`,
    consequence: "Its waiting and held messages are deleted. Its devices and their data stay.",
    target,
    onDeleted: () => navigate("#/inputs"),
  });
  const input = await refresh();
  const frames = isAdmin && input.driver ? await framesCard(target, input, signal) : null;
  fill(root,
    pageHeader(name, { parent: ["Inputs", "#/inputs"], status: state, actions: isAdmin && [
      linkButton("Trace a message", path`#/trace?input=${name}`, { icon: "trace" }),
      canEdit(input) && hasChosenPlugin(input) && editPluginLink(input),
      remove,
    ] }),
    notices,
    INPUT_KINDS[kindOfInput(input)].card?.(justSaved.get(name) ?? input),
    stats,
    isAdmin && held.element,
    input.discovery && entities.element,
    frames && canEdit(input) && testReadCard(target, input, frames.refresh),
    settings,
    frames?.element,
    commandsCard(input),
    isAdmin && card({ title: "Last messages", class: "inputs-messages" }, samples.element));
  justSaved.delete(name);
  every(REFRESH_MS, signal, refresh);
}
