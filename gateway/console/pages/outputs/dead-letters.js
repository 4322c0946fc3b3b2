// Lists, retries and deletes the dead letters of an output.

import { get, path, request } from "../../lib/api.js";
import { h } from "../../lib/dom.js";
import { dateTime } from "../../lib/format.js";
import { pageFrom, pageQuery, pagedTable } from "../../lib/table.js";
import { button, card, codeBlock, confirmAction, dialog, facts, timeAgo, toast } from "../../lib/ui.js";
import { OUTPUTS } from "../delivery/requests.js";

/** @param {any} letter */
function inspect({ messageId, time, notification, action, error, body, bodyBase64 }) {
  dialog(`Dead letter ${messageId}`, (close) => [
    facts([
      ["Refused", dateTime(time)], ["Message", `${action} ${notification}`], ["Response", error],
      ["Body", bodyBase64 && "Binary, shown in Base64"],
    ]),
    codeBlock(body ?? bodyBase64),
    h("div", { class: "row end" }, button("Close", close)),
  ]);
}

/**
 * @param {any} output
 * @param {AbortSignal} signal
 * @param {() => Promise<unknown>} onChange
 */
export function deadLetterCard({ id, push }, signal, onChange) {
  const target = OUTPUTS + path`/${id}/dead-letters`;
  const retry = async (/** @type {string} */ messageId) => {
    const { delivered, error } = await request("POST", target + path`/${messageId}/retry`);
    toast(delivered ? "The message was delivered." : `Not delivered: ${error}`, delivered ? "good" : "bad");
    await onChange();
  };
  const remove = async (/** @type {string} */ what, suffix = "") => {
    if (!(await confirmAction(`Delete ${what}?`, "Deleted messages cannot be delivered any more.", "Delete"))) return;
    await request("DELETE", target + suffix);
    await onChange();
  };
  const removeAll = button("Delete all", () => remove("all dead letters"), { small: true, kind: "danger" });
  const actions = (/** @type {any} */ letter) => {
    const options = (/** @type {string} */ verb) => ({ small: true, label: `${verb} message ${letter.messageId}` });
    return [
      button("Inspect", () => inspect(letter), options("Inspect")),
      button("Retry", () => retry(letter.messageId), options("Retry")),
      button("Delete", () => remove("this dead letter", path`/${letter.messageId}`), options("Delete")),
    ];
  };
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
