// Shows the messages of a topic without consuming them.

import { get } from "../../lib/api.js";
import { fill, h, isolate } from "../../lib/dom.js";
import { count, number, sentenceCase } from "../../lib/format.js";
import { ownFieldsText } from "../../lib/json.js";
import { follow } from "../../lib/live.js";
import { payloadExcerpt } from "../../lib/payload.js";
import { topicPath } from "../../lib/resources.js";
import { badge, button, card, codeBlock, disclosure, errorNotice, infoDialog } from "../../lib/ui.js";

const MAX_MESSAGES = 50;

/** @param {any} message */
function messageElement({ path, action, body, truncated }) {
  const preview = payloadExcerpt({ payload: typeof body === "string" ? body : ownFieldsText(body) });
  return disclosure([
    h("strong", null, path.split("/").slice(2).join(" ")), action !== "CREATE" && badge(sentenceCase(action)),
    truncated && badge("Truncated"), h("code", { class: "muted" }, preview),
  ], () => codeBlock(body));
}

/**
 * @param {any} topic
 * @param {any} consumer
 * @param {AbortSignal} signal
 */
export async function showWaitingMessages(topic, { name }, signal) {
  const query = { subscriber: name, limit: MAX_MESSAGES };
  const { messages } = await get(`/tidegate/v1${topicPath(topic)}/messages`, query, signal);
  infoDialog("Waiting messages",
    h("p", { class: "muted" }, `The next ${count(messages.length, "message")} for `, isolate(name), ", oldest first."),
    h("div", { class: "topics-messages" }, messages.map(messageElement)));
}

/**
 * @param {{name: string, persistence: string}} topic
 * @param {AbortSignal} signal
 */
export function watchCard({ name, persistence }, signal) {
  const list = h("div", { class: "topics-messages" });
  const status = h("div", { class: "muted" }, "See new messages as they arrive. Consumers still get them.");
  const controls = h("div");

  function showStart() {
    fill(controls, button(list.hasChildNodes() ? "Resume" : "Watch", start, { icon: "play", small: true }));
  }

  function start() {
    const watching = new AbortController();
    let skipped = 0;
    const pause = () => {
      watching.abort();
      fill(status, "Paused. Messages that arrive now are not shown.");
      showStart();
    };
    fill(controls, button("Pause", pause, { icon: "pause", small: true }));
    follow({ topic: name, persistence }, AbortSignal.any([signal, watching.signal]), (line) => {
      if (line.type === "message") {
        list.prepend(messageElement(line));
        list.children[MAX_MESSAGES]?.remove();
      } else if (line.type === "ready" || line.type === "skipped") {
        skipped += line.count ?? 0;
        fill(status, badge("Live", "good"), ` Shows the newest ${MAX_MESSAGES} messages. `,
          skipped > 0 && [badge("Sampled", "warning"), ` Too many to show: ${number(skipped)} were skipped.`]);
      }
    }, (error) => fill(status, errorNotice(error)));
  }

  showStart();
  return card({ title: "Live messages", actions: controls }, status, list);
}
