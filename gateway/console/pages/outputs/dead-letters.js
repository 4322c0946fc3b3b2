// Lists, retries and deletes the dead letters of an output.

import { get, path, request } from "../../lib/api.js";
import { deleteButton } from "../../lib/delete-button.js";
import { h } from "../../lib/dom.js";
import { dateTime } from "../../lib/format.js";
import { payloadButton } from "../../lib/payload.js";
import { OUTPUTS } from "../../lib/resources.js";
import { pageFrom, pageQuery, pagedTable } from "../../lib/table.js";
import { button, card, timeAgo, toast } from "../../lib/ui.js";

/**
 * @param {any} output
 * @param {AbortSignal} signal
 * @param {() => Promise<unknown>} onChange
 */
export function deadLetterCard({ id, push }, signal, onChange) {
  const target = OUTPUTS + path`/${id}/dead-letters`;
  const retry = async (/** @type {string} */ messageId) => {
    const { delivered, error } = await request("POST", target + path`/${messageId}/retry`);
    toast(delivered ? "Delivered the message." : `Not delivered: ${error}`, delivered ? "good" : "bad");
    await onChange();
  };
  const deletion = { consequence: "Deleted messages can no longer be delivered.", onDeleted: onChange, inRow: true };
  const removeAll = deleteButton({ ...deletion, what: "all dead letters", text: "Delete all", target });
  const actions = (/** @type {any} */ { messageId, time, notification, action, error, body, bodyBase64 }) => [
    payloadButton(`Dead letter ${messageId}`, { payload: body, payloadBase64: bodyBase64 },
      [["Refused", dateTime(time)], ["Message", `${action} ${notification}`], ["Response", error]]),
    button("Retry", () => retry(messageId), { small: true, label: `Retry the message ${messageId}` }),
    deleteButton({ ...deletion, what: `the message ${messageId}`, target: target + path`/${messageId}` }),
  ];
  const keepsLetters = push.deadLetters ?? Boolean(push.format ?? push.batch);
  const list = pagedTable({
    columns: [
      { title: "Message", cell: ({ notification }) => h("code", { class: "nowrap" }, notification) },
      { title: "Refused", cell: ({ time }) => timeAgo(time) },
      { title: "Response", cell: ({ error }) => error },
      { title: "Actions", kind: "actions", cell: actions },
    ],
    load: async (page) => {
      const letters = pageFrom(await get(target, pageQuery(page), signal), "deadLetters");
      removeAll.hidden = letters.total === 0;
      return letters;
    },
    empty: () => h("p", { class: "muted" }, keepsLetters
      ? "None. Messages that the destination refuses permanently are set aside here."
      : "Turned off. A message that the destination refuses blocks the output."),
  });
  return { element: card({ title: "Dead letters", actions: removeAll }, list.element), refresh: list.refresh };
}
