// The page of one input: its counters, problems, messages and settings.

import { get, path, request, requestExactly } from "../../lib/api.js";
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
import {
  button, card, code, codeBlock, confirmAction, emptyState, facts, linkButton, muted, notice, pageHeader, row, stat,
} from "../../lib/ui.js";
import { certificateCards } from "./certificates.js";
import { builtInDriver, changeInput } from "./change.js";
import { commandsCard } from "./commands.js";
import { entitiesCard } from "./entities.js";
import { framesCard } from "./frames.js";
import { browserCard } from "./opcua/browser.js";
import { nodesCard } from "./opcua/nodes.js";
import { awaitsTrust, droppedMessages, justSaved, stateBadge } from "./summary.js";
import { testReadCard } from "./test-read.js";

/** The user of a new OPC UA input waits for each step of its connection. */
const SETUP_REFRESH_MS = 1000;
const WHILE_DISABLED = "A disabled input reads no data and sends no commands. Rules switch off what they have " +
  "switched on before it stops. Their later safe actions wait until you enable it.";

/** @param {{isConnected: boolean, connections: number, restarts: number}} driver */
function connectionStat({ isConnected, connections, restarts }) {
  const detail = [`opened ${count(connections, "time")}`, restarts > 0 && `, ${count(restarts, "driver restart")}`];
  return stat("Connection", isConnected ? "Open" : "Closed", { tone: isConnected ? "good" : "bad", detail });
}

/** @param {any} input */
function counters({ status, quotaBytes }) {
  const [held, dropped] = [status.heldMessages, droppedMessages(status)];
  const { fault: failed, quota: evicted, discarded, disabled, decoder } = status.dropped;
  const reasons = Object.entries({ failed, evicted, discarded, "while disabled": disabled, "by the decoder": decoder })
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

/**
 * The gateway's errors about certificates name commands, for which this page has buttons.
 * @param {any} status
 * @param {(() => unknown) | false} retry
 */
function connectionNotice(status, retry) {
  const error = status.connectionError?.replace("`tidegate input certificate`", "the button below");
  if (!error || (awaitsTrust(status) && error.includes("tidegate input trust"))) return null;
  return notice("bad",
    h("p", null, "Cannot read the source, and keeps trying: ", isolate(error)),
    retry && row(button("Try now", retry)));
}

/** @param {any} status */
function problems(status) {
  const { storeError, lastFault, heldMessages, dropped, refused, notices, largestSender } = status;
  return [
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
  // There can be thousands of nodes, and they have their own card.
  const settings = builtInDriver(input) === "opcua" ? { ...use.settings, nodes: undefined } : use.settings;
  const edit = canEdit(input) && linkButton("Edit", path`#/inputs/${input.name}/edit`, { small: true });
  return [
    card({ title: "Source and limits", actions: edit }, facts(inputFacts(input))),
    hasChosenPlugin(input) && card({ title: input.driver ? "Driver" : "Decoder" },
      facts([["Plugin", pluginLink(use)]]),
      Object.keys(use.settings ?? {}).length > 0 ? codeBlock(settings) : muted("No settings.")),
  ];
}

/** @param {any} input */
function editPluginLink({ name, driver }) {
  return driver
    ? linkButton("Edit the driver", path`#/inputs/${name}/edit`, { kind: "primary" })
    : linkButton("Edit the decoder", path`#/workbench?input=${name}`, { kind: "primary", icon: "code" });
}

/**
 * @param {string} target
 * @param {any} input
 * @param {() => unknown} onChange
 */
function enableButton(target, { name, enabled }, onChange) {
  return button(enabled ? "Disable" : "Enable", async () => {
    if (enabled && !await confirmAction(`Disable ${name}?`, WHILE_DISABLED, "Disable")) return;
    await changeInput(target, (input) => (input.enabled = !enabled));
    await onChange();
  });
}

/** @param {any} input */
function hasCertificates(input) {
  const { certificate, peer } = input.status.driver ?? {};
  // Even without security, a password is encrypted for the server's certificate.
  if (peer) return true;
  return builtInDriver(input) === "opcua" ? input.driver.settings?.security !== "none" : Boolean(certificate);
}

/**
 * An element that is rebuilt only when what it shows has changed, so that the user can select its text.
 * @param {string} className
 */
function stablePart(className) {
  const element = h("div", { class: className });
  let shown = "";
  return {
    element,
    /**
     * @param {unknown} state
     * @param {() => import("../../lib/dom.js").Child} content
     */
    update(state, content) {
      const current = JSON.stringify(state);
      if (current !== shown) fill(element, content());
      shown = current;
      element.hidden = !element.hasChildNodes();
    },
  };
}

/**
 * @param {import("../../lib/page.js").Page} page
 * @param {string} name
 */
export async function renderInput(page, name) {
  const { root, signal } = page;
  const isAdmin = canChange(INPUTS);
  const target = INPUTS + path`/${name}`;
  const load = () => requestExactly("GET", target, { signal });
  const input = await load();
  const samples = messageTable(false, async () => (await get(`${target}/samples`, {}, signal)).messages.reverse(),
    () => emptyState("input", "No messages yet", "The input starts with the next message from its source."));
  const held = heldCard(target, signal, refresh);
  const entities = entitiesCard(target, page);
  const isOpcua = builtInDriver(input) === "opcua";
  // That driver's messages have an internal binary format.
  const hasSamples = isAdmin && !isOpcua;
  const browser = isOpcua && canEdit(input) && browserCard(target, signal, refresh);
  const nodes = isOpcua && isAdmin && nodesCard(target, canEdit(input), refresh);
  const state = h("span");
  const stats = h("div", { class: "stats" });
  const toggle = stablePart("row");
  const notices = stablePart("stack");
  const certificates = stablePart("columns");
  const settings = stablePart("columns");

  // During an outage, a query prompts an attempt to connect.
  const retry = () => request("POST", `${target}/query`, { json: { browse: null }, signal }).finally(refresh);

  async function refresh() {
    await show(await load());
  }

  /** @param {any} input */
  async function show(input) {
    const { status } = input;
    const version = [status.faults, droppedMessages(status)].join();
    const isSetAside = status.setAsideMessages === status.heldMessages;
    await Promise.all([
      hasSamples && samples.update(`${status.received}`),
      isAdmin && held.update(status.heldMessages, version, isSetAside),
      input.discovery && entities.update(status.discovery),
      browser && browser.update(input),
      nodes && nodes.update(input),
    ]);
    fill(state, stateBadge(input));
    fill(stats, counters(input));
    toggle.update(input.enabled, () => enableButton(target, input, refresh));
    const approval = input.discovery && approvalNotice([{ name, ...status.discovery }], refresh);
    const current = [
      !input.enabled && notice("info", WHILE_DISABLED),
      approval,
      connectionNotice(status, browser && retry),
      ...problems(status),
    ].filter(Boolean);
    notices.update(current.map((element) => element.textContent), () => current);
    certificates.update([status.driver?.certificate, status.driver?.peer], () =>
      isAdmin && hasCertificates(input) && certificateCards(target, input, canEdit(input), refresh));
    // Without these parts, the certificate is at the top of the page.
    const needsApproval = isAdmin && awaitsTrust(status);
    stats.hidden = needsApproval;
    if (nodes && needsApproval) nodes.element.hidden = true;
    settings.update({ ...input, status: undefined }, () => settingsCards(input));
  }

  const remove = deleteButton({
    what: `the input ${name}`,
    consequence: "Its waiting and held messages are deleted. Its devices and their data stay.",
    target,
    checksRules: true,
    onDeleted: () => navigate("#/inputs"),
  });
  await show(input);
  // Encrypted frames say nothing to a reader, and cannot be replayed.
  const frames = isAdmin && input.driver && !hasCertificates(input) ? await framesCard(target, input, signal) : null;
  fill(root,
    pageHeader(name, { parent: ["Inputs", "#/inputs"], status: state, actions: isAdmin && [
      linkButton("Trace a message", path`#/trace?input=${name}`, { icon: "trace" }),
      canEdit(input) && hasChosenPlugin(input) && editPluginLink(input),
      canEdit(input) && toggle.element,
      remove,
    ] }),
    notices.element,
    INPUT_KINDS[kindOfInput(input)].card?.(justSaved.get(name) ?? input),
    stats,
    browser && browser.element,
    nodes && nodes.element,
    certificates.element,
    isAdmin && held.element,
    input.discovery && entities.element,
    frames && canEdit(input) && testReadCard(target, input, frames.refresh),
    settings.element,
    frames?.element,
    commandsCard(input),
    hasSamples && card({ title: "Last messages", class: "inputs-messages" }, samples.element));
  justSaved.delete(name);
  every(browser && !input.driver.settings?.nodes?.length ? SETUP_REFRESH_MS : REFRESH_MS, signal, refresh);
}
