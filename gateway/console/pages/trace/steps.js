// Turns the responses of the `explain` routes into the steps of a message's path.

import { path } from "../../lib/api.js";
import { consumerState, waitingMessages, withOutputs } from "../../lib/consumers.js";
import { h, isolate } from "../../lib/dom.js";
import { bytes, count } from "../../lib/format.js";
import { capacityBytes } from "../../lib/queues.js";
import { NEARLY_FULL, canReadTopics, describeSelector, newOutputAddress, topicPath } from "../../lib/resources.js";

/** @import { Child } from "../../lib/dom.js" */
/** @import { Tone } from "../../lib/ui.js" */
/** @typedef {[text: string, href: string]} Action */

/**
 * @typedef {object} Step
 * @property {string} title
 * @property {Tone} tone
 * @property {Child} [text]
 * @property {boolean} [stops] Whether the message gets no further, for now or for good.
 * @property {boolean} [arrives] Whether this is a consumer that gets the message.
 * @property {boolean} [isLater] Whether this is about what a processor may emit later, and not the message itself.
 * @property {unknown} [body] The message after this step.
 * @property {Action | false} [action]
 */

const MAX_LISTED = 20;

/**
 * @param {string} title
 * @param {Child} text
 * @param {Action | false} [action]
 * @param {Tone} [tone] `warning` if the gateway only does what it was configured to do.
 * @returns {Step}
 */
export function stop(title, text, action, tone = "bad") {
  return { title, text, action, tone, stops: true };
}

/**
 * @param {string} title
 * @param {Child} [text]
 * @param {unknown} [body]
 * @returns {Step}
 */
function pass(title, text, body) {
  return { title, text, body, tone: "good" };
}

/** @param {any} result */
function contentOf({ body, text, base64 }) {
  return body ?? text ?? base64;
}

/** @param {{notices?: {text: string}[], unmatched?: {text: string}[]}} call */
function noticesOf({ notices = [], unmatched = [] }) {
  return [...notices, ...unmatched].map(({ text }) => h("p", null, "Notice: ", isolate(text)));
}

/**
 * @param {any} call One of the `steps` of an explanation.
 * @returns {Step}
 */
function pluginStep(call) {
  const { plugin, version, world, canary, verdict, fault, settings, objects, messages, log = [] } = call;
  const name = plugin === "type-filter" ? "The type filter"
    : `The ${world} “${plugin}”${version ? ` v${version}` : ""}${canary ? " (canary)" : ""}`;
  const logged = log.map((/** @type {any} */ line) => h("code", { class: "muted" }, `${line.level}: ${line.text}`));
  if (fault) return { title: `${name} fails`, tone: "warning", text: [h("p", null, fault.reason), logged] };
  if (verdict === "drop") {
    const reason = settings && h("p", null, "Its settings are ", h("code", null, settings));
    return { title: `${name} drops it`, tone: "warning", text: [reason, logged] };
  }
  if (objects) return pass(`${name} makes ${count(objects.length, "object")}`, [noticesOf(call), logged], objects);
  if (messages?.length === 0) {
    const later = h("p", null, "It may emit a result later, such as at the end of a window.");
    return { title: `${name} emits nothing now`, tone: "info", text: [later, logged] };
  }
  if (messages) return pass(`${name} emits ${count(messages.length, "message")}`, logged, messages.map(contentOf));
  return pass(verdict === "pass" ? `${name} passes it` : `${name} changes it`, logged, contentOf(call));
}

/**
 * Marks the last step as the one where the message stops.
 * @param {Step[]} steps
 * @param {string} advice
 * @param {Action} action
 * @param {Tone} tone
 */
function stopAtLast(steps, advice, action, tone) {
  const last = steps[steps.length - 1];
  last.text = [...[last.text].flat(2), h("p", null, advice)];
  Object.assign(last, { stops: true, action, tone });
  return steps;
}

/**
 * @param {string} name The input.
 * @param {any} explanation
 * @returns {Step[]}
 */
export function inputSteps(name, { filter, outcome, reason, waits, devices, steps: calls }) {
  /** @type {Action} */
  const fix = ["Fix it in the workbench", path`#/workbench?input=${name}`];
  /** @type {Action} */
  const open = ["Open the input", path`#/inputs/${name}`];
  const filterText = h("p", null, "Its topic filter is ", h("code", null, filter));
  if (outcome === "not-selected") return [stop(`The input “${name}” does not match the topic`, filterText, open)];
  const steps = [pass(`The input “${name}” matches`, filterText), ...calls.map(pluginStep)];
  if (outcome !== "decoded") {
    const advice = outcome === "held" ? "The message is held until this is fixed." : "The input drops the message.";
    if (!calls.at(-1)?.fault) steps.push(stop("The device cannot be created", h("p", null, reason)));
    return stopAtLast(steps, advice, fix, "bad");
  }
  if (calls.at(-1).values && calls.at(-1).objects.length === 0) {
    return [...steps, stop("It has only on/off or text values", "Outputs do not get these.", false, "info")];
  }
  if (devices.length === 0) return stopAtLast(steps, "There is nothing to store or forward.", fix, "warning");
  if (waits) {
    const text = "An earlier message of the same source is held. Fix or discard it, and this one follows.";
    return [...steps, stop("It waits behind a held message", text, open)];
  }
  return [...steps, ...devices.slice(0, MAX_LISTED).map((/** @type {any} */ { id, externalId }) =>
    pass(id ? "It is stored" : "It is stored for a new device",
      h("p", null, "Device ", id ? h("a", { href: path`#/devices/${id}` }, externalId) : isolate(externalId))))];
}

/**
 * @param {any} explanation
 * @param {any[]} outputs The outputs of its queue.
 * @returns {Step[]}
 */
function topicSteps({ outcome, topic, wanted, fits, frames, formatLosses = [] }, outputs) {
  const { name, policy, figures } = topic;
  const isLater = outcome === "consumed";
  /** @type {Action | false} */
  const open = canReadTopics() && ["Open the queue", `#${topicPath(topic)}`];
  if (!wanted) {
    const text = "This queue keeps messages only while it has a consumer. Add an output, or connect a client.";
    return [stop(`The queue “${name}” has no consumer`, text, ["Add an output", newOutputAddress(topic)])];
  }
  const quota = topic.persistence === "persistent"
    ? `${bytes(figures.bytes)} of its quota of ${bytes(capacityBytes(topic))} are used.` : "It is kept in memory only.";
  const exceedsQuota = policy.onFull !== "refill" &&
    frames.some((/** @type {any} */ frame) => frame.bytes > policy.quotaBytes);
  if (!fits && (policy.onFull === "reject" || exceedsQuota)) {
    const text = `${quota} Start or remove the consumer that is furthest behind, or raise the quota.`;
    return [stop(`The queue “${name}” is full and refuses it`, text, open)];
  }
  const consumers = withOutputs(topic, outputs)
    .map((consumer) => ({ ...consumer, ...consumerState(consumer) }))
    .sort((first, second) => Number(!first.advice) - Number(!second.advice));
  const whenFull =
    policy.onFull === "refill" ? "so new readings are sent from history later" : "and drops old messages";
  /** @type {Step} */
  const stored = fits ? pass(`The queue “${name}” stores ${isLater ? "later results" : "it"}`, quota)
    : { title: `The queue “${name}” is full, ${whenFull}`, tone: "warning", text: quota, action: open };
  // The size of a later result is unknown, so `fits` says little about it.
  if (isLater && policy.onFull === "reject" && figures.bytes >= NEARLY_FULL * figures.capacityBytes) {
    Object.assign(stored, { title: `The queue “${name}” is nearly full`, tone: "warning", action: open });
  }
  const steps = consumers.slice(0, MAX_LISTED).map((consumer) => {
    const { name, output, text, tone, advice } = consumer;
    const messages = waitingMessages(consumer) ?? 0;
    const subject = `The ${output ? "output" : "consumer"} “${name}”`;
    /** @type {Action | false} */
    const action = output ? ["Open the output", path`#/outputs/${output.id}`] : open;
    const loss = formatLosses.find((/** @type {any} */ entry) => entry.output === name);
    if (loss?.skippedFrames === frames.length) {
      const { cause, advice: remedy } = loss.skipped;
      return stop(`${subject} skips it`, `It is skipped because ${cause}; ${remedy}.`, action);
    }
    if (advice) return stop(`${subject} is ${text.toLowerCase()}`, advice, action, tone);
    const refused = output?.deadLetters?.count;
    const notes = [
      loss?.skipped && `It skips ${count(loss.skippedFrames, "result")}, because ${loss.skipped.cause}.`,
      loss?.droppedFields.length && `Its format drops fields that a plugin added: ${loss.droppedFields.join(", ")}.`,
      messages > 0 && `Ahead of it: ${count(messages, "message")}.`,
      refused && `The destination has refused ${count(refused, "message")}. Yours may be among the dead letters.`,
    ].filter(Boolean).join(" ");
    const step = pass(`${subject} gets ${isLater ? "later results" : "it"}`, notes);
    return { ...step, arrives: true, isLater, ...((refused || loss) && { tone: "warning", action }) };
  });
  const omitted = consumers.length - steps.length;
  if (omitted > 0) steps.push({ title: `${count(omitted, "more consumer")}`, tone: "neutral", action: open });
  return [stored, ...steps];
}

/**
 * @param {any} selector
 * @param {any} explanation
 * @param {any[]} outputs The outputs of its queue.
 * @returns {Step[]}
 */
export function selectorSteps(selector, explanation, outputs) {
  const { noun, name, address, workbench } = describeSelector(selector);
  const { outcome, index, waits, steps: calls } = explanation;
  /** @type {Action} */
  const edit = [`Edit the ${noun}`, `${address}/edit`];
  /** @type {Action} */
  const fix = ["Fix it in the workbench", workbench];
  if (index.types.length === 0) {
    return [stop(`The ${noun} “${name}” does not select it`, index.reason, edit, "warning")];
  }
  const steps = [pass(`The ${noun} “${name}” selects it`, `As ${index.types.join(" and ")}.`),
    ...calls.map(pluginStep)];
  if (outcome === "held") return stopAtLast(steps, "The message is held until the plugin works.", fix, "bad");
  if (outcome === "dropped") {
    return calls.at(-1).fault ? stopAtLast(steps, `The ${noun} drops it, because a plugin failed.`, fix, "bad")
      : stopAtLast(steps, "If it should pass, change or remove this filter.", edit, "warning");
  }
  if (outcome === "too-large") {
    const text = "It exceeds the setting limits.frame_bytes. Send fewer values, or raise the limit.";
    return [...steps, stop("The message is too large", text, edit)];
  }
  if (waits) {
    const text = "The plugins have failed on an earlier message of this device, or not yet processed it.";
    return [...steps, stop("It waits behind a held message", text, fix)];
  }
  return [...steps, ...topicSteps(explanation, outputs)];
}
