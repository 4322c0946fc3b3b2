// Asks the gateway what each input, output and subscription would do with a message.

import { get, path, request } from "../../lib/api.js";
import { DATA_KINDS } from "../../lib/devices.js";
import { capitalize } from "../../lib/format.js";
import { readsOwnBroker } from "../../lib/inputs.js";
import { matchesFilter } from "../../lib/mqtt.js";
import {
  INPUTS, OUTPUTS, canManageDelivery, describeSelector, getAll, getSelectors, topicPath,
} from "../../lib/resources.js";
import { inputSteps, selectorSteps, stop } from "./steps.js";

/** @import { Step } from "./steps.js" */

/**
 * A part of the path. Those that are `unrelated` are folded away.
 * @typedef {{title: string, steps: Step[], unrelated?: boolean}} Branch
 */

/** The limit on the requests of one trace. They run one by one, because the gateway allows a tenant only two. */
const MAX_EXPLANATIONS = 30;
/** Stands in for a device that an input would create. */
const NEW_DEVICE_ID = "999999999999999";
const RESERVED_TOPIC = new RegExp("^([stqc]/|notification2/|/tt/|\\$(SYS|share)/|error$|devicecontrol/notifications$|" +
  "notification/operations$|" +
  "(/|/[tqc]/)?(alarm/alarms|event/events|measurement/measurements|inventory/managedObjects)/)");

/** Collects the branches of one message's path. */
export class Trace {
  /** @type {Branch[]} */
  branches = [];
  /** The number of inputs and subscriptions that were not asked because of `MAX_EXPLANATIONS`. */
  omitted = 0;
  #requests = 0;
  /** @type {Promise<any[][]> | undefined} */
  #lists;

  /**
   * @param {AbortSignal} signal
   * @param {object | undefined} only Restricts the trace to this output or subscription.
   */
  constructor(signal, only) {
    this.signal = signal;
    this.only = only;
  }

  /**
   * @param {string} target
   * @param {unknown} json
   */
  async #explain(target, json) {
    const options = { json, query: { withState: true }, signal: this.signal };
    if (this.#requests++ < MAX_EXPLANATIONS) return request("POST", `${target}/explain`, options);
    this.omitted++;
    return null;
  }

  /**
   * @param {string} title
   * @param {Step[]} steps
   */
  #add(title, ...steps) {
    this.branches.push({ title, steps });
  }

  /**
   * @param {any} message A raw message.
   * @param {string} inputName The input that receives it, unless it comes through the gateway's own broker.
   */
  async followRaw(message, inputName) {
    const { topic } = message;
    if (!inputName && RESERVED_TOPIC.test(topic)) {
      const text = "Inputs do not read the topics of the gateway's other APIs. Trace the data as JSON.";
      return this.#add("Inputs", stop("The topic is reserved", text, false, "info"));
    }
    const inputs = inputName ? [{ name: inputName }]
      : (await getAll(INPUTS, this.signal))
        .filter((input) => input.discovery || (readsOwnBroker(input) && matchesFilter(input.topic, topic)));
    let isRead = false;
    for (const { name } of inputs) {
      const explanation = await this.#explain(INPUTS + path`/${name}`, message);
      // Only the gateway knows the topics of a discovery input.
      if (!inputName && explanation?.outcome === "not-selected") continue;
      isRead = true;
      if (!explanation) continue;
      const steps = inputSteps(name, explanation);
      this.#add(`Input ${name}`, ...steps);
      if (!steps.some(({ stops }) => stops)) await this.#followDecoded(explanation);
    }
    if (!isRead) {
      const text = "The broker passes the message on to MQTT subscribers, but only an input turns it into device data.";
      const create = path`#/workbench?topic=${topic}`;
      this.#add("Inputs", stop("No input matches the topic", text, ["Create an input for this topic", create]));
    }
  }

  /** @param {any} explanation Of an input. */
  async #followDecoded({ steps, devices, message: { time } }) {
    /** @type {any[]} */
    const objects = steps.at(-1).objects;
    for (const [index, { api, externalId, externalIdType, body }] of objects.entries()) {
      const id = devices.find((/** @type {any} */ device) =>
        device.externalId === externalId && device.externalIdType === externalIdType)?.id ?? NEW_DEVICE_ID;
      const stored = api === "managedobjects" ? { action: "UPDATE", body: { ...body, id } }
        : { body: { time, ...body, source: { id } } };
      // With `source` beside the body, the gateway does not require the device to exist.
      await this.followObject({ api, source: id, ...stored }, objects.length > 1 ? `Object ${index + 1}: ` : "");
    }
  }

  /**
   * @param {any} sample A message in the format of `explain`.
   * @param {string} [prefix] Tells the objects of one raw message apart.
   */
  async followObject(sample, prefix = "") {
    if (!canManageDelivery()) {
      const text = "Following it further needs ROLE_NOTIFICATION_2_ADMIN.";
      return this.#add(`${prefix}Outputs`, { title: "Not traced", text, tone: "neutral" });
    }
    const { signal, only } = this;
    const [selectors, outputs] = await (this.#lists ??= Promise.all([
      only ? Promise.all([get(describeSelector(only).source, {}, signal)]) : getSelectors(signal),
      getAll(OUTPUTS, signal),
    ]));
    const { api, body } = sample;
    const source = String(sample.source ?? body.source?.id ?? body.deviceId ?? body.id);
    const coversSource = (/** @type {any} */ item) => item.context !== "mo" || item.source.id === source;
    const mayCoverParent = (/** @type {any} */ { subscriptionFilter }) => ["events", "alarms"].includes(api) &&
      (subscriptionFilter?.apis ?? ["*"])
        .some((/** @type {string} */ name) => ["*", `${api}WithChildren`].includes(name));
    const candidates = only ? selectors
      : [...selectors.filter(coversSource),
        ...selectors.filter((item) => !coversSource(item) && mayCoverParent(item))];

    /** @type {Branch[]} */
    const branches = [];
    for (const selector of candidates) {
      const { noun, name, url } = describeSelector(selector);
      const explanation = await this.#explain(url, sample);
      if (!explanation) continue;
      if (explanation.refusal) {
        const { status, message } = explanation.refusal;
        return this.#add("API", stop(`The API refuses it with status ${status}`, message));
      }
      const ownOutputs = outputs.filter((output) => topicPath(output) === topicPath(selector));
      branches.push({
        title: `${prefix}${capitalize(noun)} ${name}`,
        steps: selectorSteps(selector, explanation, ownOutputs),
        unrelated: explanation.index.types.length === 0 && !only,
      });
    }
    if (branches.length === candidates.length && branches.every(({ unrelated }) => unrelated)) {
      const text = `${DATA_KINDS[api]} of this device do not leave the gateway.`;
      this.#add(`${prefix}Outputs`, stop("No output selects it", text, ["Create an output", "#/outputs/new"]));
    }
    this.branches.push(...branches);
  }
}
