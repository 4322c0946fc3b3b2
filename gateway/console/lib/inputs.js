// The kinds of input and their fields: how the console names, edits and shows them.

import { path } from "./api.js";
import { ON_FULL } from "./consumers.js";
import { h } from "./dom.js";
import { checkbox, field, fields, input, passwordInput, select, urlInput } from "./form.js";
import { MIB, number } from "./format.js";
import { CONNECT } from "./inputs/connect.js";
import { HOST, POLL } from "./inputs/polled.js";
import { filtersOverlap } from "./mqtt.js";
import { INPUTS, canChange, getAllPages } from "./resources.js";
import { hasRole } from "./session.js";
import { card, code, copyable, muted, notice } from "./ui.js";

/** @import { Child } from "./dom.js" */
/** @typedef {Record<string, any>} Values The values of the form's controls. */

/**
 * @typedef {object} InputKind
 * @property {string} title
 * @property {string} choice Its entry in the list "Read from".
 * @property {boolean} [needsTopic]
 * @property {boolean} [needsOperator]
 * @property {boolean} [isWithoutTopic] Whether a topic filter is of no use.
 * @property {boolean} [isWithoutDecoder] Whether the user chooses no decoder. Such an input keeps its kind.
 * @property {(input: any) => string} [describe] Says more than the title.
 * @property {(input: any) => Child} [controls] The input may be new, or of another kind.
 * @property {(values: Values, input: any, controls: HTMLElement) => void} [update] Called after each edit.
 * @property {(values: Values, input: any) => unknown} [read] Returns the kind's field of the input.
 * @property {(input: any) => [string, Child][]} [facts]
 * @property {(input: any) => Child} [card] For the input's page.
 */

const OWN_BROKER = "mqtt";

/** @type {Record<string, string>} */
export const DISCOVERY_FORMATS = {
  homeassistant: "Zigbee2MQTT / ESPHome", tasmota: "Tasmota", shelly: "Shelly", sparkplug: "Sparkplug B",
};

/** The values of an input's `onFault`, with the default first. @type {Record<string, string>} */
export const INPUT_ON_FAULT = {
  "set-aside": "Set the message aside",
  hold: "Hold the message and its source",
  drop: "Drop the message",
};

/**
 * By the name of the kind's field in an input. The gateway keeps a secret or password that `read` leaves out.
 * @type {Record<string, InputKind>}
 */
export const INPUT_KINDS = {
  [OWN_BROKER]: { title: "This gateway's broker", choice: "A topic of this gateway's broker", needsTopic: true },
  discovery: {
    title: "Discovery",
    choice: "Devices that announce themselves",
    isWithoutTopic: true,
    isWithoutDecoder: true,
    describe: ({ discovery, broker }) =>
      `Discovery: ${DISCOVERY_FORMATS[discovery]}${broker ? ` at ${broker.url}` : ""}`,
    controls: ({ discovery, broker }) => [
      field("Format",
        select("discovery", Object.entries(DISCOVERY_FORMATS), discovery, { disabled: Boolean(discovery) }),
        "Choose Zigbee2MQTT / ESPHome for any device with Home Assistant's discovery."),
      checkbox("isRemote", "Read another broker", Boolean(broker)),
    ],
    update(values, _, controls) {
      controls.querySelector(".checkbox")?.toggleAttribute("hidden", !isSparkplug(values));
    },
    read: ({ discovery }) => discovery,
  },
  webhook: {
    title: "Webhook",
    choice: "A webhook",
    controls: ({ webhook }) => field("Secret", passwordInput("secret", "", { minlength: 16, maxlength: 256 }),
      `At least 16 characters. Leave it blank to ${webhook ? "keep the current one" : "have one generated"}.`),
    read: ({ secret }) => ({ secret: secret || undefined }),
    card: webhookCard,
  },
  broker: {
    title: "Other broker",
    choice: "Another MQTT broker",
    needsTopic: true,
    describe: ({ broker }) => `Broker ${broker.url}`,
    controls: ({ broker }) => [
      field("Broker URL", urlInput("url", broker?.url, { required: true, placeholder: "mqtts://broker.example.com" })),
      fields(
        field("User", input("user", broker?.user)),
        field("Password", passwordInput("password"), broker && "Leave it blank to keep the current one.")),
      notice("warning", "Another URL or user removes the stored password. Enter it again."),
      broker && checkbox("removesPassword", "Remove the stored password"),
      fields(
        field("Client ID", input("clientId", broker?.clientId, { placeholder: broker?.generatedClientId }),
          "Leave it blank for a generated one."),
        field("Protocol", select("version", [["mqtt3.1.1", "MQTT 3.1.1"], ["mqtt5.0", "MQTT 5"]], broker?.version))),
    ],
    update({ url, user, password, removesPassword }, { broker }, controls) {
      const isSameLogin = url.trim() === broker?.url && user === broker.user;
      const losesPassword = broker?.user && !isSameLogin && password === "" && !removesPassword;
      controls.querySelector(".notice")?.toggleAttribute("hidden", !losesPassword);
    },
    read: ({ url, user, password, removesPassword, clientId, version }, { broker }) => ({
      ...broker,
      url: url.trim(),
      user: user || undefined,
      password: password || (removesPassword ? "" : undefined),
      clientId: clientId || undefined,
      version,
    }),
    facts: ({ broker }) => [["User", broker.user], ["Client ID", code(broker.clientId ?? broker.generatedClientId)]],
  },
  connect: CONNECT,
  poll: POLL,
  host: HOST,
  stream: {
    title: "Stream",
    choice: "A stream",
    describe: ({ stream }) => `Stream ${stream}`,
    controls: ({ stream }) => field("Stream name", input("stream", stream, { required: true }),
      "The topic filter applies to the keys of its records, without /tt/NAME/."),
    read: ({ stream }) => stream.trim(),
  },
};

/** @param {any} input */
export function kindOfInput(input) {
  return Object.keys(INPUT_KINDS).find((name) => input[name]) ?? OWN_BROKER;
}

/**
 * Unlike the other formats of discovery, Sparkplug can have a topic filter and another broker.
 * @param {Values} values
 */
export function isSparkplug({ kind, discovery }) {
  return kind === "discovery" && discovery === "sparkplug";
}

/**
 * Whether the form shows and saves the fields of this kind.
 * @param {Values} values
 * @param {string} kind
 */
export function usesKind(values, kind) {
  return kind === values.kind || (kind === "broker" && isSparkplug(values) && values.isRemote);
}

/**
 * Whether a user who may change inputs may also change those of this kind.
 * @param {string} kind
 */
export function canUseKind(kind) {
  return !INPUT_KINDS[kind].needsOperator || hasRole("TIDEGATE_OPERATOR");
}

/**
 * @param {any} input
 * @returns {import("./plugins.js").PluginUse}
 */
export function pluginOfInput({ driver, decoder }) {
  return driver ?? decoder;
}

/**
 * Whether the user has chosen the input's driver or decoder, as opposed to its kind implying one.
 * @param {any} input
 */
export function hasChosenPlugin(input) {
  return Boolean(input.driver) || !INPUT_KINDS[kindOfInput(input)].isWithoutDecoder;
}

/** @param {any} input */
export function readsOwnBroker(input) {
  return kindOfInput(input) === OWN_BROKER;
}

/**
 * Returns a function that finds those inputs that read some topic of a filter at the gateway's own broker.
 * @param {any[]} inputs
 * @param {AbortSignal} [signal]
 * @returns {Promise<(filter: string) => any[]>}
 */
export async function loadReaders(inputs, signal) {
  /** @type {string[][]} */
  const filters = await Promise.all(inputs.map(async (input) => {
    if (input.broker) return [];
    if (readsOwnBroker(input) || input.discovery === "sparkplug") return [input.topic];
    if (!input.discovery || !canChange(INPUTS)) return [];
    const entities = await getAllPages(path`/tidegate/v1/inputs/${input.name}/entities`, signal, { state: "active" });
    return entities.flatMap(({ stateTopics }) => stateTopics);
  }));
  return (filter) => inputs.filter((_, index) => filters[index].some((other) => filtersOverlap(other, filter)));
}

/** @param {any} input */
export function describeSource(input) {
  const { title, describe } = INPUT_KINDS[kindOfInput(input)];
  return describe?.(input) ?? title;
}

/**
 * The fields of a new input that a link can set.
 * @param {URLSearchParams} query
 */
export function prefilledInput(query) {
  return { stream: query.get("stream") };
}

/** @param {any} current */
export function limitFields({ onFault, onFull, quotaBytes, sourceKey, createDevices = true, maxDevices = 10_000 }) {
  const quota = { type: "number", min: 1024 / MIB, max: 2 ** 20, step: "any", placeholder: "Default" };
  return [
    fields(
      field("On a fault", select("onFault", Object.entries(INPUT_ON_FAULT), onFault),
        "Unless it is dropped, the message is listed as held. Later ones continue, unless you hold its source too."),
      field("Source key", input("sourceKey", sourceKey, { placeholder: "{topic}" }),
        "Tells senders apart: {clientId}, {1}, or a JSON pointer such as {/device/id}.")),
    fields(
      field("Quota in MiB", input("quota", quotaBytes && quotaBytes / MIB, quota), "For waiting and held messages."),
      field("When full",
        select("onFull", ["evict-oldest", "reject"].map((policy) => [policy, ON_FULL[policy]]), onFull))),
    checkbox("createDevices", "Create unknown devices", createDevices),
    fields(field("Maximum number of devices to create",
      input("maxDevices", maxDevices, { type: "number", min: 0, required: true }))),
  ];
}

/**
 * The body of the PUT, without the decoder or driver. Fields that the form lacks are kept.
 * @param {Values} values
 * @param {any} current
 */
export function inputSpec(values, current) {
  const { kind, onFault, onFull, createDevices } = values;
  const sources = Object.entries(INPUT_KINDS).map(([name, { read }]) =>
    [name, usesKind(values, name) ? read?.(values, current) : undefined]);
  // A filter that the form hides must not be left over from another kind.
  const showsTopic = !INPUT_KINDS[kind].isWithoutTopic || isSparkplug(values);
  const keepsTopic = showsTopic || (kind !== "discovery" && current[kind]);
  return {
    ...current,
    ...Object.fromEntries(sources),
    topic: (keepsTopic && values.topic) || undefined,
    sourceKey: values.sourceKey || undefined,
    maxDevices: Number(values.maxDevices),
    quotaBytes: values.quota ? Math.round(values.quota * MIB) : undefined,
    onFault, onFull, createDevices,
  };
}

/**
 * @param {any} input
 * @returns {[string, Child][]}
 */
export function inputFacts(input) {
  const { isWithoutTopic, facts } = INPUT_KINDS[kindOfInput(input)];
  return [
    ["Source", describeSource(input)],
    ["Topic filter", (!isWithoutTopic || input.discovery === "sparkplug") && code(input.topic)],
    ...facts?.(input) ?? [],
    ["Source key", code(input.sourceKey)],
    ["On a fault", INPUT_ON_FAULT[input.onFault]],
    ["When full", ON_FULL[input.onFull]],
    ["New devices", input.createDevices ? `Create up to ${number(input.maxDevices)}` : "Treat as a fault"],
  ];
}

/** @param {any} input */
function webhookCard({ webhook }) {
  const { secret } = webhook;
  return card({ title: "Webhook" },
    h("p", null, "POST to this URL with the header ", code("Authorization: Bearer SECRET"),
      ". A path after the URL becomes the message's topic."),
    copyable(webhookUrl(webhook)),
    secret
      ? [notice("warning", "Copy the secret now. The gateway cannot show it again."), copyable(secret)]
      : muted("The secret cannot be shown again. Edit the input to set a new one."));
}

/**
 * The gateway does not know a reverse proxy's scheme and path prefix. Another host comes from `http.public_url`.
 * @param {{url: string}} webhook
 */
export function webhookUrl({ url }) {
  const own = new URL(`..${url.slice(url.lastIndexOf("/tidegate/v1/webhooks/"))}`, location.href);
  return new URL(url).hostname === own.hostname ? own.href : url;
}
