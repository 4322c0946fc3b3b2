// Guides from an empty gateway to the first delivered message, and ticks off each step when it is done.

import { h } from "../../lib/dom.js";
import { icon } from "../../lib/icons.js";
import { canUseKind } from "../../lib/inputs.js";
import { publishCommand } from "../../lib/mqtt.js";
import { patch } from "../../lib/patch.js";
import { currentLogin, hasRole } from "../../lib/session.js";
import { button, card, copyable, linkButton } from "../../lib/ui.js";

/** @import { Child } from "../../lib/dom.js" */
/** @import { Listener } from "../../lib/mqtt.js" */
/** @import { Overview } from "../overview/types.js" */

/**
 * Something that the user did in this browser.
 * @param {string} name
 */
function flag(name) {
  const key = `tidegate:guide:${currentLogin()?.tenant}:${name}`;
  const access = (/** @type {() => unknown} */ action) => {
    try {
      return Boolean(action());
    } catch {
      // The browser forbids storage.
      return false;
    }
  };
  return {
    isSet: () => access(() => localStorage.getItem(key)),
    set: () => access(() => localStorage.setItem(key, "1")),
  };
}

/** @param {Listener | null | undefined} listener */
function publishInstructions(listener) {
  if (!listener) return [h("p", null, "MQTT is off. Start the gateway with ", h("code", null, "--mqtt ADDRESS"), ".")];
  const { command, advice } = publishCommand(listener);
  return [h("p", null, advice), h("div", { "data-key": command }, copyable(command))];
}

/**
 * @param {Overview} overview
 * @returns {{title: string, isDone: boolean, content: Child}[]}
 */
function steps({ mqtt, inputs, topics, devices }) {
  const [hasInput, hasReceived] = [Boolean(inputs?.total), inputs?.items.some(({ received }) => received > 0)];
  const explored = flag("explored");
  const action = (/** @type {string} */ text, /** @type {string} */ address) =>
    linkButton(text, address, { kind: "primary" });
  const explorerLink = action("Open the explorer", "#/explorer");
  explorerLink.addEventListener("click", explored.set);
  return [
    {
      title: "Send a message",
      isDone: Boolean(mqtt?.published || mqtt?.retainedMessages || devices || hasReceived),
      content: [publishInstructions(mqtt?.listener)],
    },
    {
      title: "Find it in the explorer",
      isDone: hasInput || explored.isSet(),
      content: [h("p", null, "The explorer shows each MQTT topic with its last message."), explorerLink],
    },
    {
      title: "Decode it with an input",
      isDone: hasInput,
      content: [
        h("p", null, "An input reads the raw messages of a topic, and turns them into devices and their values."),
        action("Create an input", "#/workbench"),
      ],
    },
    {
      title: "Deliver it with an output",
      isDone: Boolean(topics?.outputs),
      content: [
        h("p", null, "An output sends the values to InfluxDB, an HTTP endpoint, a broker or a cloud."),
        action("Add an output", "#/outputs/new"),
      ],
    },
  ];
}

/**
 * Returns nothing if the site already delivers data, or if the user could not follow the steps.
 * @param {Overview} overview
 */
export function createGuide({ topics, devices }) {
  const hidden = flag("hidden");
  const roles = ["TIDEGATE_MQTT_ADMIN", "TIDEGATE_INPUT_ADMIN", "NOTIFICATION_2_ADMIN"];
  const mayFollow = roles.every((role) => hasRole(role));
  if (!mayFollow || hidden.isSet() || topics?.outputs || (devices && topics?.consumers)) return undefined;
  const body = h("div", { class: "home-guide" });
  const hide = () => {
    hidden.set();
    element.closest(".page")?.querySelector("h1")?.focus();
    element.remove();
  };
  const actions = [
    canUseKind("connect") && linkButton("Start with Modbus or OPC UA", "#/inputs?new=connect", { small: true }),
    button("Hide the guide", hide, { kind: "quiet", small: true }),
  ];
  /** @type {HTMLElement} */
  const element = card({ title: "Get started", actions }, body);
  return {
    element,
    /** @param {Overview} overview */
    update(overview) {
      const all = steps(overview);
      const current = all.find(({ isDone }) => !isDone);
      patch(body,
        h("ol", { class: "plain" }, all.map((step, index) =>
          h("li", { class: step.isDone && "good", "aria-current": step === current && "step" },
            h("i", { "aria-hidden": "true" }, step.isDone ? icon("check") : index + 1),
            step.title,
            step.isDone && h("span", { class: "visually-hidden" }, " (done)")))),
        h("div", { "data-key": current?.title },
          h("h3", null, current?.title ?? "Your site is set up"),
          current?.content ?? linkButton("Watch your messages flow", "#/system")));
    },
  };
}
