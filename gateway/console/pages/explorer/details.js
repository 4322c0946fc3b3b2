// The selected topic: its last message, the messages since it was selected, and the inputs that read it.

import { get, path } from "../../lib/api.js";
import { fill, h, isolate } from "../../lib/dom.js";
import { bytes, dateTime } from "../../lib/format.js";
import { loadReaders } from "../../lib/inputs.js";
import { formatPayload, viewsOf } from "../../lib/payload.js";
import { INPUTS, getAll } from "../../lib/resources.js";
import { hasRole } from "../../lib/session.js";
import { badge, button, card, emptyState, facts, linkButton, muted, notice, row, timeAgo } from "../../lib/ui.js";
import { describeChange, isSameMessage } from "./messages.js";

/** @import { Message } from "./messages.js" */

const MAX_HISTORY = 20;

/**
 * Says which inputs read a topic of the gateway's own broker.
 * @param {string} topic
 * @param {AbortSignal} signal
 */
async function describeInputs(topic, signal) {
  const findReaders = await loadReaders(await getAll(INPUTS, signal), signal);
  const found = findReaders(topic);
  if (found.length === 0) return notice("neutral", "No input reads this topic yet.");
  const links = found.map(({ name }, index) => [index > 0 && ", ", h("a", { href: path`#/inputs/${name}` }, name)]);
  return notice("good", found.length === 1 ? "Read by the input " : "Read by the inputs ", links, ".");
}

/** @param {AbortSignal} signal */
export function topicDetails(signal) {
  const element = card({ class: "explorer-details" },
    emptyState("topic", "Select a topic", "See its last message, and start an input that turns it into data."));
  const [views, payload] = [h("div", { class: "row" }), h("pre", { class: "code", tabindex: 0 })];
  const [about, content] = [h("div"), h("div", { class: "stack" })];
  const historyList = h("div", { class: "explorer-history" });
  let topic = "";
  /** @type {{message: Message, element: HTMLElement}[]} Newest first. */
  let history = [];
  /** @type {Message | undefined} An older message that the user has chosen. */
  let pinned;
  let preferredView = "JSON";
  let isStale = false;

  function drawFacts() {
    const message = pinned ?? history[0]?.message;
    if (!message) return;
    fill(about, facts([
      ["Published", [timeAgo(message.time), message.clientId !== undefined && [" by ", isolate(message.clientId)]]],
      ["Message", row(
        `${bytes(message.bytes)}, QoS ${message.qos}`,
        message.retained && badge("Retained", "info"),
        message.truncated && badge("First 4 KiB shown", "warning"))],
    ]));
  }

  function drawMessage() {
    const message = pinned ?? history[0].message;
    const possible = viewsOf(message);
    const view = possible.includes(preferredView) ? preferredView : possible[0];
    const viewButton = (/** @type {string} */ name) => Object.assign(button(name, () => {
      preferredView = name;
      drawMessage();
    }, { small: true }), { ariaPressed: String(name === view) });
    // Replacing the buttons for every message would lose a click that is under way.
    const state = [possible, view, Boolean(pinned)].join();
    if (views.dataset.state !== state) {
      views.dataset.state = state;
      fill(views, pinned && button("Show latest", () => pin(undefined), { small: true }),
        h("div", { class: "explorer-views", role: "group", "aria-label": "Format" }, possible.map(viewButton)));
    }
    fill(payload, formatPayload(message, view));
    for (const entry of history) entry.element.ariaPressed = String(entry.message === message);
    drawFacts();
  }

  /** @param {Message | undefined} message */
  function pin(message) {
    pinned = message;
    drawMessage();
  }

  /** @param {Message} message */
  function receive(message) {
    if (message.topic !== topic || history.some((entry) => isSameMessage(message, entry.message))) return;
    if (history.length === 0) {
      fill(content,
        h("div", { class: "card-header" }, h("h3", null, "Payload"), views), payload, about,
        h("div", { class: "card-header" },
          h("h3", null, "History"), h("small", { class: "muted" }, `Up to ${MAX_HISTORY} messages while selected`)),
        historyList);
    }
    const entry = h("button", { type: "button", title: dateTime(message.time), onclick: () => pin(message) },
      h("small", { class: "muted nowrap" }, new Date(message.time).toLocaleTimeString()),
      h("span", { class: "truncate mono" }, describeChange(message, history[0]?.message)));
    history.unshift({ message, element: entry });
    historyList.prepend(entry);
    const [oldest] = history.splice(MAX_HISTORY);
    if (oldest?.element === document.activeElement) history.at(-1)?.element.focus();
    oldest?.element.remove();
    if (pinned) entry.ariaPressed = "false";
    else drawMessage();
  }

  async function load() {
    isStale = false;
    const { messages } = await get("/tidegate/v1/mqtt/messages", { filter: topic, limit: 1 }, signal);
    // The stream may have brought a newer message meanwhile.
    if (messages[0]?.time >= (history[0]?.message.time ?? "")) receive(messages[0]);
  }

  return {
    element,
    receive,
    hasMessage: () => history.length > 0,
    markStale: () => (isStale = topic !== ""),
    refresh: () => (isStale ? load().then(drawFacts) : drawFacts()),

    /**
     * @param {string} name
     * @param {Message} [message] The last message, if it is known.
     */
    async show(name, message) {
      if (name === topic) return;
      [topic, history, pinned] = [name, [], undefined];
      const mayUseInputs = hasRole("TIDEGATE_INPUT_ADMIN");
      const inputs = h("div", { class: "explorer-inputs" });
      fill(historyList);
      fill(content, muted("No recent message. The next one appears here."));
      fill(element,
        h("h2", { class: "explorer-title" }, isolate(name)),
        mayUseInputs && [
          row(
            linkButton("Create an input", path`#/workbench?topic=${name}`, { kind: "primary", icon: "plus" }),
            linkButton("Trace a message", path`#/trace?topic=${name}`, { icon: "trace" })),
          inputs,
        ],
        content);
      if (message) receive(message);
      else await load();
      if (mayUseInputs) fill(inputs, await describeInputs(name, signal));
    },
  };
}
