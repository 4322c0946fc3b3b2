// Shows the lines of the gateway's status, each problem as one sentence, with details and advice on request.

import { path } from "../../lib/api.js";
import { h } from "../../lib/dom.js";
import { dateTime } from "../../lib/format.js";
import { icon } from "../../lib/icons.js";
import { mayOpen } from "../../lib/links.js";
import { showLosses } from "../../lib/losses.js";
import { topicPath } from "../../lib/resources.js";
import { badge, button, card, linkButton, muted } from "../../lib/ui.js";

/** @import { Check, Health, Overview } from "./types.js" */
/**
 * @typedef {object} Problem
 * @property {string} key Stays the same until the problem changes.
 * @property {import("../../lib/icons.js").IconName} symbol
 * @property {import("../../lib/ui.js").Tone} tone
 * @property {string} sentence
 * @property {import("../../lib/dom.js").Leaf[]} details
 * @property {(string | undefined)[]} action A text and an address.
 */

/** @type {Record<string, [title: string, action?: string, address?: string]>} */
const PARTS = {
  gateway: ["Gateway"],
  logins: ["Logins", "Open the users", "#/users"],
  connections: ["Connections", "Open the clients", "#/explorer/clients"],
  publications: ["MQTT publications", "Open the clients", "#/explorer/clients"],
  mqtt: ["MQTT broker", "Open the clients", "#/explorer/clients"],
  inputs: ["Inputs", "Open the inputs", "#/inputs"],
  bridges: ["Bridges", "Open the bridges", "#/bridges"],
  sites: ["Sites", "Open the sites", "#/sites"],
  rules: ["Rules", "Open the rules", "#/rules"],
  topics: ["Queues", "Open the queues", "#/topics"],
  queues: ["Queues", "Open the outputs", "#/outputs"],
  consumers: ["Consumers", "Open the queues", "#/topics"],
  endpoints: ["Outputs", "Open the outputs", "#/outputs"],
  losses: ["Losses"],
  plugins: ["Plugins", "Open the plugins", "#/plugins"],
  streams: ["Streams", "Open the streams", "#/streams"],
  kafka: ["Kafka", "Open the streams", "#/streams"],
  disk: ["Disk"],
};

/** More would push the rest of the page off the screen. */
const MAX_OPEN_PROBLEMS = 4;
/** In these states, messages are being lost or cannot move on. */
const SEVERE_STATES = ["unready", "lost", "failing", "dropped", "refused", "expiring", "offline", "silent"];

/** The console has a button in place of this command. */
const ACKNOWLEDGE_ADVICE = /; `tidegate status --acknowledge`.*/;

/** @param {string} state */
export function toneOf(state) {
  if (state === "ok") return "good";
  if (state === "disabled") return "neutral";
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
 * Gives the times in the browser's zone, and leaves out the numbers of errors.
 * The status puts commands and single words between backticks. A quoted error can contain a stray one.
 * @param {string} text
 */
export function withCode(text) {
  const local = text.replace(/\d{4}-\d\d-\d\dT[\d:.]+Z/g, (time) => dateTime(time)).replace(/ \(os error \d+\)/g, "");
  return local.split(/`(tidegate [^`]*|[^`\s]+)`/).map((part, index) => h(index % 2 ? "code" : "span", null, part));
}

/**
 * Finds the page of what a problem is about.
 * @param {Check} problem
 * @param {Overview} overview
 * @returns {[action: string, address: string] | undefined}
 */
function pageOf({ part, subject }, { topics }) {
  if (!subject) return undefined;
  const { kind, name } = subject;
  if (kind === "rule") return ["Open the rule", path`#/rules/${name}`];
  if (kind === "input") return ["Open the input", path`#/inputs/${name}`];
  for (const topic of topics?.items ?? []) {
    const owner = kind === "output" && topic.output === name && topic.consumers.items[0]?.output;
    if (owner) return ["Open the output", path`#/outputs/${owner.id}`];
    const consumer = kind === "consumer" && topic.consumers.items.find((one) => `${one.name} of ${topic.name}` === name);
    if (part !== "consumers" && consumer && consumer.output) {
      return ["Open the output", path`#/outputs/${consumer.output.id}`];
    }
    if (kind === "queue" ? topic.name === name : part !== "endpoints" && consumer) {
      return ["Open the queue", `#${topicPath(topic)}`];
    }
  }
  return undefined;
}

/**
 * @param {Check[]} checks The lines of the status that have the same sentence.
 * @param {Overview} overview
 * @returns {Problem}
 */
function toProblem(checks, overview) {
  const [first] = checks;
  const { state, about, summary = about, remedy } = first;
  const part = first.subject?.kind === "output" ? "endpoints" : first.part;
  return {
    key: keyOf(first),
    symbol: "warning",
    tone: toneOf(state),
    sentence: summary,
    details: [
      remedy && h("p", null, remedy),
      ...checks.map(({ about }) => muted(withCode(about.replace(ACKNOWLEDGE_ADVICE, "")))),
      (first.part === "losses" || ACKNOWLEDGE_ADVICE.test(about)) &&
        button("Review and acknowledge", showLosses, { small: true }),
    ],
    action: pageOf(first, overview) ?? PARTS[part]?.slice(1) ?? [],
  };
}

/** @param {Check} check */
function keyOf({ part, state, summary }) {
  return `${part} ${state} ${summary}`;
}

/** @param {Overview} overview */
export function statusProblems(overview) {
  const checks = overview.health ? problemsOf(overview.health) : [];
  return [...new Set(checks.map(keyOf))].map((key) => toProblem(checks.filter((one) => keyOf(one) === key), overview));
}

/**
 * @param {Problem} problem
 * @param {(key: string) => void} [dismiss]
 */
function problemItem({ key, symbol, tone, sentence, details, action: [text = "", address = ""] }, dismiss) {
  return h("li", { class: tone, "data-key": key },
    h("details", null,
      h("summary", null, icon(symbol), h("span", null, sentence), icon("chevron")),
      h("div", null, details, mayOpen(address) && linkButton(text, address, { small: true }))),
    dismiss && button("", () => dismiss(key), { icon: "close", kind: "quiet", label: `Dismiss: ${sentence}` }));
}

/**
 * @param {Problem[]} problems
 * @param {(key: string) => void} [dismiss]
 * @param {HTMLElement | false} [actions] Shown beside the title.
 */
export function problemsCard(problems, dismiss, actions) {
  const list = (/** @type {Problem[]} */ some) =>
    h("ul", { class: "plain overview-problems" }, some.map((problem) => problemItem(problem, dismiss)));
  const rest = problems.slice(MAX_OPEN_PROBLEMS);
  return problems.length > 0 && card({ title: "What needs attention", actions, class: "overview-attention" },
    list(problems.slice(0, MAX_OPEN_PROBLEMS)),
    rest.length > 0 && h("details", null, h("summary", null, `Show ${rest.length} more`), list(rest)));
}

/** @param {Health} health */
export function checksCard({ parts }) {
  const passed = parts.filter(({ state }) => state === "ok");
  return h("details", { class: "overview-checks" },
    h("summary", null, `Checks that pass (${passed.length})`),
    h("dl", { class: "facts" }, passed.map(({ part, about }) =>
      [h("dt", null, icon("check"), PARTS[part]?.[0] ?? part), h("dd", null, withCode(about))])));
}
