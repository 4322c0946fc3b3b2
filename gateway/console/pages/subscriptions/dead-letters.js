// The dead letters of a queue's consumers, and the action that turns a waiting message into one.

import { request } from "../../lib/api.js";
import { fill, h, isolate } from "../../lib/dom.js";
import { deadLetterCard } from "../../lib/held-messages.js";
import { getWaitingMessages } from "../../lib/queues.js";
import { canManageDelivery, consumerUrl } from "../../lib/resources.js";
import { button, codeBlock, confirmAction, facts, toast } from "../../lib/ui.js";

/** @typedef {{persistence: string, name: string}} Queue */

/**
 * @param {Queue} queue
 * @param {any} consumer One that is not an output.
 * @param {AbortSignal} signal
 * @param {() => unknown} onChange
 */
export function skipButton(queue, { name, messages }, signal, onChange) {
  async function skip() {
    const [oldest] = await getWaitingMessages(queue, name, 1, signal);
    if (!oldest) return toast("No message is waiting any more.", "info");
    const { messageId, action, body, truncated } = oldest;
    const consequence =
      ["It becomes a dead letter of ", isolate(name), ", which you can retry or discard. Later messages continue."];
    const details = facts([
      ["ID", messageId],
      ["Message", `${action} ${oldest.path}`],
      ["Payload", truncated && "Only its start is shown."],
    ]);
    if (!(await confirmAction("Skip this message?", consequence, "Skip", details, codeBlock(body)))) return;
    // With the ID, the gateway refuses to skip another message if the client has acknowledged this one meanwhile.
    await request("POST", `${consumerUrl(queue, name)}/skip`, { query: { messageId } });
    toast(`Skipped the message ${messageId}.`);
    await onChange();
  }

  const canSkip = canManageDelivery() && queue.persistence === "persistent" && messages > 0;
  return canSkip && button("Skip oldest message", skip, { small: true, label: `Skip oldest message of ${name}` });
}

/**
 * A card for each consumer that has dead letters.
 * @param {Queue} queue
 * @param {AbortSignal} signal
 * @param {() => unknown} onChange
 */
export function deadLetterCards(queue, signal, onChange) {
  const element = h("div", { class: "stack", hidden: true });
  /** @type {Map<string, ReturnType<typeof deadLetterCard>>} */
  let cards = new Map();
  return {
    element,
    /** @param {any[]} consumers */
    async update(consumers) {
      if (!canManageDelivery()) return;
      const names = consumers.filter(({ deadLetters }) => deadLetters > 0).map(({ name }) => name);
      cards = new Map(names.map((name) =>
        [name, cards.get(name) ?? deadLetterCard(consumerUrl(queue, name), signal, onChange, name)]));
      await Promise.all([...cards.values()].map(({ refresh }) => refresh()));
      const elements = [...cards.values()].map((card) => card.element);
      // Inserting the same cards again would clear the user's text selection.
      const isUnchanged = elements.length === element.childElementCount &&
        elements.every((card, index) => card === element.children[index]);
      if (!isUnchanged) fill(element, elements);
      element.hidden = elements.length === 0;
    },
  };
}
