// Shows the lines of the gateway's status, each problem with what to do about it.

import { h } from "../../lib/dom.js";
import { capitalize } from "../../lib/format.js";
import { icon } from "../../lib/icons.js";
import { mayOpen } from "../../lib/links.js";
import { badge, card, linkButton } from "../../lib/ui.js";

/** @import { Check, Health } from "./types.js" */

/** @type {Record<string, [title: string, action?: string, address?: string]>} */
const PARTS = {
  gateway: ["Gateway"],
  publications: ["MQTT publications", "Open the clients", "#/explorer/clients"],
  mqtt: ["MQTT broker", "Open the clients", "#/explorer/clients"],
  inputs: ["Inputs", "Open the inputs", "#/inputs"],
  topics: ["Topics", "Open the topics", "#/topics"],
  consumers: ["Consumers", "Open the topics", "#/topics"],
  endpoints: ["Outputs", "Open the outputs", "#/outputs"],
  plugins: ["Plugins", "Open the plugins", "#/plugins"],
  streams: ["Streams", "Open the streams", "#/streams"],
  kafka: ["Kafka", "Open the streams", "#/streams"],
  disk: ["Disk"],
};

/**
 * For the problems whose own text has no advice, or only a command.
 * @type {Record<string, string>}
 */
const ADVICE = {
  "gateway unready": "Check the gateway's disk and its log.",
  "publications refused": "Correct the client's topic, payload or permissions.",
  "inputs held": "Correct the decoder in the workbench, which releases the messages, or discard them.",
  "inputs failing": "Check the input's source, and the disk.",
  "topics filling": "Start the consumer that is behind, remove it, or raise the quota.",
  "topics held": "Correct the subscription's plugin in the workbench, which releases the messages.",
  "consumers behind": "Start the consumer's client, or remove the consumer if nobody needs it.",
  "consumers expiring": "Start the consumer's client soon, or raise the topic's time to live.",
  "consumers parked": "Connect the consumer's client again, or remove the consumer.",
  "consumers refusing": "Raise the client's limit on the size of a message.",
  "endpoints failing": "Check the address and the credentials. The gateway keeps the messages and retries.",
  "plugins quarantined": "Correct the plugin, or release it.",
};

/** More would push the rest of the page off the screen. */
const MAX_OPEN_PROBLEMS = 3;
/** In these states, messages are being lost or cannot move on. */
const SEVERE_STATES = ["unready", "lost", "failing", "dropped", "refused", "expiring", "offline", "silent"];

/** @param {string} state */
export function toneOf(state) {
  if (state === "ok") return "good";
  return SEVERE_STATES.includes(state) ? "bad" : "warning";
}

/** @param {Health} health */
function problemsOf({ parts }) {
  const withTone = (/** @type {string} */ tone) => parts.filter(({ state }) => toneOf(state) === tone);
  return [...withTone("bad"), ...withTone("warning")];
}

/** @param {Health} health */
export function healthBadge(health) {
  const [worst] = problemsOf(health);
  return worst ? badge("Needs attention", toneOf(worst.state)) : badge("Healthy", "good");
}

/**
 * The status puts commands between backticks.
 * @param {string} text
 */
function withCommands(text) {
  return text.split(/`(tidegate [^`]*)`/).map((part, index) => h(index % 2 ? "code" : "span", null, part));
}

/** @param {Check} problem */
function problemItem({ part, state, about }) {
  const [title, action = "", address = ""] = PARTS[part] ?? [part];
  const advice = !/^and \d+ more$/.test(about) && ADVICE[`${part} ${state}`];
  return h("li", { class: toneOf(state), "data-key": part },
    icon("warning"),
    h("div", null,
      h("div", { class: "row" }, h("h3", null, title), badge(capitalize(state), toneOf(state))),
      h("p", null, withCommands(about)),
      advice && h("p", { class: "muted" }, advice)),
    mayOpen(address) && linkButton(action, address, { small: true }));
}

/** @param {Health} health */
export function problemsCard(health) {
  const problems = problemsOf(health);
  const list = (/** @type {Check[]} */ some) => h("ul", { class: "plain overview-problems" }, some.map(problemItem));
  const rest = problems.slice(MAX_OPEN_PROBLEMS);
  return problems.length > 0 && card({ title: "What needs attention" },
    list(problems.slice(0, MAX_OPEN_PROBLEMS)),
    rest.length > 0 && h("details", null, h("summary", null, `Show ${rest.length} more`), list(rest)));
}

/** @param {Health} health */
export function checksCard({ parts }) {
  const passed = parts.filter(({ state }) => state === "ok");
  return h("details", { class: "overview-checks" },
    h("summary", null, `Checks that pass (${passed.length})`),
    h("dl", { class: "facts" }, passed.map(({ part, about }) =>
      [h("dt", null, icon("check"), PARTS[part]?.[0] ?? part), h("dd", null, about)])));
}
