// The diagram of the site: inputs, devices and outputs. Subscriptions get a column only if the site has any.
//
// The nodes are nested lists of links, so they also make sense without the lines.

import { path } from "../../lib/api.js";
import { h, svg } from "../../lib/dom.js";
import { capitalize, count, number, rate, shortNumber } from "../../lib/format.js";
import { icon } from "../../lib/icons.js";
import { INPUT_KINDS } from "../../lib/inputs.js";
import { link, mayOpen } from "../../lib/links.js";
import { patch } from "../../lib/patch.js";
import { newOutputAddress, topicPath } from "../../lib/resources.js";
import { button, card } from "../../lib/ui.js";
import { drawEdges } from "./edges.js";
import { toneOf } from "./health.js";

/** @import { IconName } from "../../lib/icons.js" */
/** @import { Edge } from "./edges.js" */
/** @import { Consumer, Input, Overview, Topic } from "./types.js" */

/**
 * @typedef {object} DiagramNode
 * @property {string} key
 * @property {IconName} icon
 * @property {string} title
 * @property {string} address
 * @property {string} [kind] Says what the icon shows.
 * @property {string} [detail]
 * @property {string} [state]
 * @property {number} [rate] Shown on the node's edge, like `waiting`.
 * @property {number} [waiting]
 * @property {boolean} [isActive] For an edge that carries messages but shows no rate.
 * @property {boolean} [isPlanned] The node stands for something that is missing or not shown.
 */

const HUB = "devices";
/** How many inputs, queues, and consumers of a queue are shown at first. */
const LIMITS = { inputs: 5, topics: 6, consumers: 3 };

/** @type {(key: string, title: string, address: string, detail?: string) => DiagramNode} */
const planned = (key, title, address, detail) => ({ key, icon: "plus", title, address, detail, isPlanned: true });

/**
 * The page that lists all of the site's queues.
 * @param {Overview["topics"]} topics
 */
export function queuesAddress(topics) {
  if (!mayOpen("#/outputs")) return "#/topics";
  return topics?.subscriptions || topics?.items.some(({ output }) => !output) ? "#/subscriptions" : "#/outputs";
}

/** @type {(key: string, hidden: number, noun: string, address: string) => DiagramNode[]} */
const more = (key, hidden, noun, address) =>
  (hidden > 0 ? [{ ...planned(key, count(hidden, `more ${noun}`), address), icon: "menu" }] : []);

/** @type {(input: Input) => DiagramNode} */
const inputNode = ({ name, source, topic, decoder, state, rate, waitingMessages, heldMessages }) => ({
  key: `input ${name}`, icon: "input", kind: "Input", title: name, address: path`#/inputs/${name}`,
  detail: ["discovery", "sparkplug"].includes(decoder) ? "Discovery"
    : source === "mqtt" ? topic : INPUT_KINDS[source]?.title,
  state, rate, waiting: waitingMessages + heldMessages,
});

const topicAddress = (/** @type {Topic} */ topic) => `#${topicPath(topic)}`;

/**
 * One node stands for a queue and what feeds it: its subscriptions, or the output that owns it.
 * @type {(topic: Topic) => DiagramNode}
 */
function topicNode(topic) {
  const { name, subscriptions, firstSubscription: first, state, rate, output } = topic;
  const key = topicAddress(topic);
  if (output) {
    const node = consumerNode(topic, topic.consumers.items[0] ?? { name: output, state, push: true });
    return { ...node, key, state: node.state === "ok" ? state : node.state };
  }
  /** @type {DiagramNode} */
  const node = { key, icon: "filter", kind: "Queue", title: name, address: key, state, rate };
  // Such a queue belongs to an NGSI-LD subscription, or to the mirror.
  if (name.includes(":")) return { ...node, icon: "entity", detail: "NGSI-LD" };
  if (!first || subscriptions > 1) return { ...node, detail: count(subscriptions, "subscription") };
  // What `*` selects depends on the subscription's context, which the overview does not include.
  const data = first.apis.includes("*") ? "" : first.apis.join(", ");
  return {
    ...node, kind: "Subscription", address: path`#/subscriptions/${first.id}`,
    detail: first.plugins.join(" → ") || data,
  };
}

/** @type {(topic: Topic, consumer: Consumer) => DiagramNode} */
const consumerNode = (topic, { name, state, push, output, clients, messages, rate }) => ({
  key: `consumer ${topicAddress(topic)} ${name}`, icon: push ? "output" : "user", kind: push ? "Output" : "Consumer",
  title: name, address: output ? path`#/outputs/${output.id}` : topicAddress(topic), state, rate, waiting: messages,
  detail: push ? output?.endpoint.replace(/^\w+:\/\//, "") : clients ? "Connected" : "Disconnected",
});

/** @param {DiagramNode} node */
function nodeElement({ key, icon: name, kind, title, detail, address, state = "ok", isPlanned, ...edge }) {
  const problem = state !== "ok" && capitalize(state);
  const look = isPlanned ? "planned" : problem ? toneOf(state) : "info";
  const tooltip = [title, detail].filter(Boolean).join("\n");
  return link(address, { class: `overview-node ${look} overview-${name}`, "data-key": key, title: tooltip },
    icon(name),
    h("span", { class: "overview-name" },
      kind && h("span", { class: "visually-hidden" }, `${kind} `),
      h("strong", { class: "truncate" }, title),
      (problem || detail) && h("small", { class: "truncate" }, problem || detail)),
    edge.rate !== undefined && h("span", { class: "overview-label" },
      h("span", { class: edge.rate > 0 && "overview-flowing" }, rate(edge.rate)),
      Boolean(edge.waiting) && h("span", null, `${shortNumber(edge.waiting)} waiting`)));
}

/** @param {DiagramNode} node */
function edgeLook({ state = "ok", rate = 0, isActive, isPlanned }) {
  if (isPlanned) return "planned";
  if (state !== "ok") return toneOf(state);
  return rate > 0 || isActive ? "active" : "idle";
}

/** @param {AbortSignal} signal */
export function createDiagram(signal) {
  const [canvas, nodes] = [svg("svg", { "aria-hidden": "true" }), h("div", { class: "overview-nodes" })];
  /** @type {Edge[]} */
  let edges = [];
  /** @type {Set<string>} */
  let shown = new Set();
  /** @type {Overview | undefined} */
  let last;
  let isExpanded = false;
  const toggle = button("Show more", () => {
    isExpanded = !isExpanded;
    toggle.textContent = isExpanded ? "Show less" : "Show more";
    if (last) update(last);
  }, { kind: "quiet", small: true });

  /**
   * Chooses the items to show. Rates vary, so a busy item keeps its place unless a problem needs it.
   * @template {{name: string, state: string, rate?: number, consumers?: {items: Consumer[]}}} Item
   * @param {Item[]} items
   * @param {number} limit
   * @param {(item: Item) => DiagramNode} toNode
   */
  function choose(items, limit, toNode) {
    const hasProblem = (/** @type {Item} */ item) =>
      [item, ...item.consumers?.items ?? []].some((one) => one.state !== "ok");
    const rank = (/** @type {Item} */ item) =>
      4 * +hasProblem(item) + 2 * +Boolean(item.rate) + +shown.has(toNode(item).key);
    toggle.hidden &&= items.length <= limit;
    const chosen = [...items].sort((a, b) => rank(b) - rank(a)).slice(0, isExpanded ? undefined : limit);
    return chosen.sort((a, b) => a.name.localeCompare(b.name));
  }

  /** @param {Overview} overview */
  function update(overview) {
    const { inputs, topics, traffic, devices } = (last = overview);
    edges = [];
    toggle.hidden = true;
    /** @type {(node: DiagramNode, from: string, to: string) => HTMLElement} */
    const connect = (node, from, to) => {
      edges.push({ from, to, look: edgeLook(node) });
      return nodeElement(node);
    };
    const list = (/** @type {string} */ label, /** @type {[string, HTMLElement[]][]} */ items) =>
      h("ul", { class: "plain", "aria-label": label },
        items.map(([key, content]) => h("li", { "data-key": key }, content)));

    const shownInputs = choose(inputs?.items ?? [], LIMITS.inputs, inputNode).map(inputNode);
    /** @type {DiagramNode[]} */
    const sources = [
      ...shownInputs,
      ...more("more inputs", (inputs?.total ?? 0) - shownInputs.length, "input", "#/inputs"),
      ...(inputs?.total === 0 ? [planned("new input", "Add an input", "#/workbench", "For any payload")] : []),
      {
        key: "api", icon: "code", title: "Device API", detail: "Cumulocity's protocols", address: "#/devices",
        // What inputs did not decode came this way. The margin covers the moment between the two counts.
        isActive: (traffic?.stored?.rate ?? 0) > 1.01 * (traffic?.decoded.rate ?? 0),
      },
    ];

    /** @type {(topic: Topic) => [string, HTMLElement[]]} */
    const topicRow = (topic) => {
      const node = topicNode(topic);
      if (topic.output) return [node.key, [connect(node, HUB, node.key)]];
      const toNode = (/** @type {Consumer} */ consumer) => consumerNode(topic, consumer);
      const consumers = choose(topic.consumers.items, LIMITS.consumers, toNode).map(toNode);
      consumers.push(...more(`more ${node.key}`, topic.consumers.total - consumers.length, "consumer", node.address));
      if (consumers.length === 0) {
        // Without statistics, the user sees no consumers but the outputs.
        const [title, detail] = traffic ? ["No consumer", "Nothing is queued"] : ["Add an output"];
        consumers.push(planned(`new ${node.key}`, title, newOutputAddress(topic), detail));
      }
      return [node.key, [
        connect(node, HUB, node.key),
        list(`Consumers of ${topic.name}`, consumers.map((one) => [one.key, [connect(one, node.key, one.key)]])),
      ]];
    };
    const rows = choose(topics?.items ?? [], LIMITS.topics, topicNode).map(topicRow);
    const hasSubscriptions = rows.some(([, content]) => content.length > 1);
    element.classList.toggle("overview-subscribed", hasSubscriptions);
    const titles = hasSubscriptions ? ["Subscriptions", "Outputs and consumers"] : ["Outputs"];
    patch(headings, ["Inputs", "Devices", ...titles].map((text) => h("span", null, text)));
    const address = queuesAddress(topics);
    const noun = address === "#/outputs" ? "output" : "queue";
    const rest = topics?.total === 0 && mayOpen("#/outputs")
      ? [planned("new output", "Add an output", "#/outputs/new", "Sends the data on")]
      : more("more queues", (topics?.total ?? 0) - rows.length, noun, address);
    for (const node of rest) rows.push([node.key, [connect(node, HUB, node.key)]]);

    const hubTitle = devices === undefined ? "Devices" : number(devices);
    const hubDetail = devices === undefined ? undefined : devices === 1 ? "device" : "devices";
    patch(nodes,
      list("Sources", sources.map((node) => [node.key, [connect(node, node.key, HUB)]])),
      nodeElement({ key: HUB, icon: "device", title: hubTitle, detail: hubDetail, address: "#/devices" }),
      rows.length > 0 && list("Destinations", rows));
    shown = new Set(edges.flatMap(({ from, to }) => [from, to]));
    draw();
  }

  const draw = () => drawEdges(canvas, nodes, edges, HUB);
  const observer = new ResizeObserver(draw);
  observer.observe(nodes);
  signal.addEventListener("abort", () => observer.disconnect());
  const headings = h("div", { class: "overview-headings", "aria-hidden": "true" });
  const element = card({ title: "Message flow", actions: toggle, class: "overview-diagram" },
    headings, h("div", { class: "overview-flow" }, canvas, nodes));
  return { element, update };
}
