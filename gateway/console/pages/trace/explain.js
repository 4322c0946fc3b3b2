// Asks the gateway what each input and subscription would do with a message.

import { get, path, request } from "../../lib/api.js";
import { readsOwnBroker } from "../../lib/inputs.js";
import { matchesFilter } from "../../lib/mqtt.js";
import { INPUTS, OUTPUTS, SUBSCRIPTIONS, canManageDelivery, getAll, topicPath } from "../../lib/resources.js";
import { inputSteps, stop, subscriptionSteps } from "./steps.js";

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
   * @param {string | null} subscriptionId Restricts the trace to this subscription.
   */
  constructor(signal, subscriptionId) {
    this.signal = signal;
    this.subscriptionId = subscriptionId;
  }

  /**
   * @param {string} target
   * @param {unknown} json
   */
  async #explain(target, json) {
    if (this.#requests++ < MAX_EXPLANATIONS) return request("POST", `${target}/explain`, { json, signal: this.signal });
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
      const text = "Inputs do not read the topics of the gateway's other APIs. Trace the data as Cumulocity JSON.";
      return this.#add("Inputs", stop("The topic is reserved", text, false, "info"));
    }
    const inputs = inputName ? [{ name: inputName }]
      : (await getAll(INPUTS, this.signal))
        .filter((input) => readsOwnBroker(input) && matchesFilter(input.topic, topic));
    if (inputs.length === 0) {
      const text = "The broker passes the message on to MQTT subscribers, but only an input turns it into device data.";
      const create = path`#/workbench?topic=${topic}`;
      this.#add("Inputs", stop("No input matches the topic", text, ["Create an input for this topic", create]));
    }
    for (const { name } of inputs) {
      const explanation = await this.#explain(INPUTS + path`/${name}`, message);
      if (!explanation) continue;
      const steps = inputSteps(name, explanation);
      this.#add(`Input ${name}`, ...steps);
      if (!steps.some(({ stops }) => stops)) await this.#followDecoded(explanation);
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
      return this.#add(`${prefix}Subscriptions`, { title: "Not traced", text, tone: "neutral" });
    }
    const { signal, subscriptionId } = this;
    const [subscriptions, outputs] = await (this.#lists ??= Promise.all([
      subscriptionId ? get(SUBSCRIPTIONS + path`/${subscriptionId}`, {}, signal).then((only) => [only])
        : getAll(SUBSCRIPTIONS, signal),
      getAll(OUTPUTS, signal),
    ]));
    const { api, body } = sample;
    const source = String(sample.source ?? body.source?.id ?? body.deviceId ?? body.id);
    const coversSource = (/** @type {any} */ item) => item.context === "tenant" || item.source.id === source;
    const mayCoverParent = (/** @type {any} */ { subscriptionFilter }) => ["events", "alarms"].includes(api) &&
      (subscriptionFilter?.apis ?? ["*"])
        .some((/** @type {string} */ name) => ["*", `${api}WithChildren`].includes(name));
    const candidates = subscriptionId ? subscriptions
      : [...subscriptions.filter(coversSource),
        ...subscriptions.filter((item) => !coversSource(item) && mayCoverParent(item))];

    /** @type {Branch[]} */
    const branches = [];
    for (const subscription of candidates) {
      const explanation = await this.#explain(path`/tidegate/v1/subscriptions/${subscription.id}`, sample);
      if (!explanation) continue;
      if (explanation.refusal) {
        const { status, message } = explanation.refusal;
        return this.#add("API", stop(`The API refuses it with status ${status}`, message));
      }
      const ownOutputs = outputs.filter((output) => topicPath(output) === topicPath(subscription));
      branches.push({
        title: `${prefix}Subscription ${subscription.subscription}`,
        steps: subscriptionSteps(subscription, explanation, ownOutputs),
        unrelated: explanation.index.types.length === 0 && !subscriptionId,
      });
    }
    if (branches.length === candidates.length && branches.every(({ unrelated }) => unrelated)) {
      const text = `Data leaves the gateway only through a subscription, and none selects ${api} of this device.`;
      this.#add(`${prefix}Subscriptions`,
        stop("No subscription selects it", text, ["Create a subscription", "#/subscriptions/new"]));
    }
    this.branches.push(...branches);
  }
}
