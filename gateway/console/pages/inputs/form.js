// Creates an input, or changes its source and limits.

import { get, getIfExists, path, request, requestExactly } from "../../lib/api.js";
import { ON_FULL } from "../../lib/consumers.js";
import { fill, h } from "../../lib/dom.js";
import { checkbox, field, form, input, select, textArea, urlInput } from "../../lib/form.js";
import { MIB } from "../../lib/format.js";
import { parseJsonField } from "../../lib/json.js";
import { navigate } from "../../lib/page.js";
import { choicesOf } from "../../lib/plugins.js";
import { INPUTS, PLUGINS, checkIsNew, getAll } from "../../lib/resources.js";
import { card, notice, pageHeader, toast } from "../../lib/ui.js";
import { INPUT_ON_FAULT, newSecrets } from "./summary.js";

/** @import { Child } from "../../lib/dom.js" */
/** @typedef {Record<string, any>} Values */

const SECRET = { type: "password", autocomplete: "new-password" };
/** @type {[string, string][]} */
const KINDS = [
  ["topic", "A topic of this gateway's broker"],
  ["webhook", "A webhook"],
  ["broker", "Another MQTT broker"],
  ["stream", "A stream"],
];

/** @param {Child[]} children */
const fields = (...children) => h("div", { class: "fields" }, ...children);

/**
 * The fields of each kind of source but the gateway's own broker.
 * @param {any} current
 * @param {HTMLElement} passwordWarning
 */
function sourceFields({ webhook, broker, stream }, passwordWarning) {
  const url = urlInput("url", broker?.url, { required: true, placeholder: "mqtts://broker.example.com" });
  const group = (/** @type {Child[]} */ ...children) => h("fieldset", { class: "stack" }, ...children);
  return {
    webhook: group(field("Secret", input("secret", "", { ...SECRET, minlength: 16, maxlength: 256 }),
      `At least 16 characters. Leave it blank to ${webhook ? "keep the current one" : "have one generated"}.`)),
    broker: group(
      field("Broker URL", url, "A broker in a private network must be listed in the setting push.allowed_networks."),
      fields(
        field("User", input("user", broker?.user)),
        field("Password", input("password", "", SECRET), broker && "Leave it blank to keep the current one.")),
      passwordWarning,
      broker && checkbox("removesPassword", "Remove the stored password"),
      fields(
        field("Client ID", input("clientId", broker?.clientId, { placeholder: broker?.generatedClientId }),
          "Leave it blank for a generated one."),
        field("Protocol", select("version", [["mqtt3.1.1", "MQTT 3.1.1"], ["mqtt5.0", "MQTT 5"]], broker?.version)))),
    stream: group(field("Stream name", input("stream", stream, { required: true }),
      "The topic filter applies to the keys of its records, without /tt/NAME/.")),
  };
}

/** @param {any} current */
function limitFields({ onFault, onFull, quotaBytes, sourceKey, createDevices = true, maxDevices = 10_000 }) {
  const quota = { type: "number", min: 1024 / MIB, max: 2 ** 20, step: "any", placeholder: "Default" };
  return [
    fields(
      field("On a fault", select("onFault", Object.entries(INPUT_ON_FAULT), onFault),
        "A message that is set aside is kept, and later ones continue. A held one stops its source."),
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

/** @param {AbortSignal} signal */
async function decoderCard(signal) {
  const decoders = choicesOf(await getAll(PLUGINS, signal), ["decoder"]).map(({ name }) => name);
  return card({ title: "Decoder" },
    field("Plugin", select("plugin", decoders, "json"), "Once messages arrive, you can refine it in the workbench."),
    field("Settings", textArea("settings", "", { rows: 2, placeholder: '{"device": "{topic}"}' }),
      'A JSON object. For the decoder json, "device" names the device that a message belongs to.'));
}

/** @param {any} input */
function shownSettings(input) {
  return { ...input, status: undefined, decoder: undefined };
}

/**
 * The body of the PUT, without the decoder. The gateway keeps a secret or password that is left out.
 * @param {Values} values
 */
function toSpec(values) {
  const { kind, onFault, onFull, createDevices, version } = values;
  const optional = (/** @type {string} */ name) => values[name] || undefined;
  const password = optional("password") ?? (values.removesPassword ? "" : undefined);
  const sources = {
    webhook: { secret: optional("secret") },
    broker: { url: values.url.trim(), user: optional("user"), password, clientId: optional("clientId"), version },
    stream: values.stream.trim(),
  };
  return {
    ...Object.fromEntries(Object.entries(sources).filter(([name]) => name === kind)),
    topic: optional("topic"),
    sourceKey: optional("sourceKey"),
    maxDevices: Number(values.maxDevices),
    quotaBytes: values.quota ? Math.round(values.quota * MIB) : undefined,
    onFault, onFull, createDevices,
  };
}

/**
 * @param {import("../../lib/page.js").Page} page
 * @param {string} [name] Of the input to change.
 */
export async function renderInputForm({ root, query, signal }, name) {
  const [current, canary] = name ? await Promise.all([
    get(INPUTS + path`/${name}`, {}, signal),
    getIfExists(INPUTS + path`/${name}/canary`, signal),
  ]) : [{ stream: query.get("stream") }];
  const kind = KINDS.find(([key]) => key !== "topic" && current[key])?.[0] ?? (name ? "topic" : "webhook");
  const passwordWarning = notice("warning", "Another URL or user removes the stored password. Enter it again.");
  const sources = sourceFields(current, passwordWarning);
  const topic = input("topic", current.topic);
  const back = name ? path`#/inputs/${name}` : "#/inputs";

  /** @param {Values} values */
  function update({ kind, url, user, password, removesPassword }) {
    for (const [key, group] of Object.entries(sources)) group.hidden = group.disabled = key !== kind;
    topic.required = kind === "topic" || kind === "broker";
    topic.placeholder = topic.required ? "tele/+/SENSOR" : "#";
    const { broker } = current;
    const isSameLogin = url.trim() === broker?.url && user === (broker.user ?? "");
    passwordWarning.hidden = !broker?.user || isSameLogin || password !== "" || removesPassword;
  }

  /** @param {Values} values */
  async function submit(values) {
    const target = INPUTS + path`/${name ?? values.name}`;
    if (!name) await checkIsNew(INPUTS, "input", values.name);
    // A PUT replaces all fields, and the decoder may have changed in the workbench since this page was opened.
    const decoder = name ? (await requestExactly("GET", target)).decoder
      : { plugin: values.plugin, settings: parseJsonField('"Settings"', values.settings) };
    const saved = await request("PUT", target, { json: { ...toSpec(values), decoder } });
    if (saved.webhook?.secret) newSecrets.set(saved.name, saved.webhook.secret);
    toast(`Saved the input ${saved.name}.`);
    navigate(path`#/inputs/${saved.name}`);
  }

  const read = async () => shownSettings(await get(INPUTS + path`/${current.name}`, {}, signal));
  const options = {
    submitText: name ? "Save" : "Create input",
    draftName: `input-source:${name ?? `:${current.stream}`}`,
    original: name ? { opened: shownSettings(current), read } : undefined,
    cancel: back,
    submit,
    update,
  };
  fill(root,
    pageHeader(name ? `Edit ${name}` : "New input", { parent: [name ?? "Inputs", back] }),
    h("div", { class: "narrow" }, form(options,
      canary?.plugin && notice("warning", "This input runs a canary. Saving ends it, and keeps the current decoder."),
      card({ title: "Source" },
        !name && field("Name", input("name", "", { required: true, maxlength: 64, pattern: "[\\w\\-]+" }),
          "Letters, digits, - and _."),
        field("Read from", select("kind", KINDS, kind)),
        Object.values(sources),
        field("Topic filter", topic, "+ matches one level, and # matches all remaining levels.")),
      !name && await decoderCard(signal),
      card({ title: "Faults and limits" }, limitFields(current)))));
}
