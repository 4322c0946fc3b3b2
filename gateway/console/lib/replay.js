// The dialog that starts, shows and cancels the replay of history to an output or a consumer.

import { get, request } from "./api.js";
import { h, isolate } from "./dom.js";
import { field, fields, form, input } from "./form.js";
import { count, dateTime, number } from "./format.js";
import { every } from "./live.js";
import { patch } from "./patch.js";
import { button, confirmAction, dialog, facts, meter, muted, notice, row } from "./ui.js";

/**
 * @typedef {object} ReplayStatus
 * @property {"planned" | "running" | "finished" | "failed"} state
 * @property {string} from
 * @property {string} to
 * @property {string} reached
 * @property {number} total
 * @property {number} read
 * @property {number} sent
 * @property {number} ignoredFaults
 * @property {number} deadLetters
 * @property {string} [receiverProblem]
 * @property {string[]} notices
 * @property {string} [error]
 */
/** @typedef {{replay?: ReplayStatus, refusal?: string, timeZone: string}} ReceiverReplay */

const PROGRESS_INTERVAL_MS = 1000;

/**
 * The gateway reads what the user types in the site's time zone, so the dialog shows all times in that zone.
 * @param {{from: string, to: string}} period
 * @param {string} timeZone
 */
function periodText({ from, to }, timeZone) {
  return `${dateTime(from, timeZone)} to ${dateTime(to, timeZone)} (${timeZone})`;
}

/**
 * @param {ReplayStatus} replay
 * @param {string} timeZone
 */
function progress(replay, timeZone) {
  const { state, reached, total, read, sent, ignoredFaults, deadLetters, receiverProblem, notices, error } = replay;
  return [
    state === "running" && [
      muted("The replay goes at the receiver's pace, also after you close this dialog."),
      meter(total > 0 ? read / total : 0, "info"),
    ],
    receiverProblem && notice("warning", "The replay is waiting, because ", isolate(receiverProblem), "."),
    deadLetters > 0 && notice("warning", `The receiver has ${count(deadLetters, "dead letter")}, which count as sent.`),
    state === "finished" && notice("good", "The replay has finished."),
    error && notice("bad", state === "failed" ? "The replay has stopped. " : "The replay is waiting. ", error),
    facts([
      ["Period", periodText(replay, timeZone)],
      ["Read", [`${number(read)} of ${count(total, "record")}`,
        state !== "finished" && `, up to ${dateTime(reached, timeZone)}`]],
      ["Sent", count(sent, "message")],
      ["Plugin faults", ignoredFaults > 0 && number(ignoredFaults)],
    ]),
    muted(notices.join(" ")),
  ];
}

/**
 * Says how much the replay will read, and starts it if the user agrees.
 * @param {string} target
 * @param {Record<string, string>} period As the user has written it.
 * @param {string} timeZone
 */
async function start(target, period, timeZone) {
  const post = (/** @type {object} */ json) => request("POST", target, { json });
  /** @type {ReplayStatus} */
  const plan = await post({ ...period, dryRun: true });
  const consequence = `History has ${count(plan.total, "record")} from ${periodText(plan, timeZone)}. ` +
    "Messages that the receiver has already got live arrive again.";
  if (await confirmAction("Start the replay?", consequence, "Start", muted(plan.notices.join(" ")))) {
    await post({ from: plan.from, to: plan.to });
  }
}

/**
 * @param {string} receiverUrl
 * @param {string} name
 * @param {AbortSignal} signal
 */
export async function showReplay(receiverUrl, name, signal) {
  const target = `${receiverUrl}/replay`;
  /** @type {ReceiverReplay} */
  const initial = await get(target, {}, signal);
  const closed = new AbortController();
  const close = () => element.close();
  const refresh = async () => show(await get(target, {}, signal));
  const remove = () => request("DELETE", target).then(refresh);
  const status = h("div", { class: "stack" });
  const closeRow = h("div", { class: "row end" }, button("Close", close));
  const { timeZone } = initial;
  const submit = (/** @type {Record<string, string>} */ period) => start(target, period, timeZone).then(refresh);
  const startForm = form({ submitText: "Replay", submit, cancel: close },
    fields(
      field("From", input("from", "", { required: true }),
        `A date or a time in ${timeZone}, or an age such as 7d.`),
      field("To", input("to", "now", { required: true }), "The end is not included.")));

  /** @param {ReceiverReplay} latest */
  function show({ replay, refusal }) {
    const isRunning = replay?.state === "running";
    patch(status,
      refusal ? notice("warning", refusal)
        : !replay && muted("Stored data runs through the current selection and plugins, to this receiver alone."),
      replay && progress(replay, timeZone),
      replay && row(button(isRunning ? "Cancel the replay" : "Clear this result", remove, { small: true })));
    startForm.hidden = isRunning || Boolean(refusal);
    closeRow.hidden = !startForm.hidden;
  }

  show(initial);
  const element = dialog(`Replay history to ${name}`, () => [status, startForm, closeRow]);
  element.addEventListener("close", () => closed.abort());
  every(PROGRESS_INTERVAL_MS, AbortSignal.any([signal, closed.signal]), refresh);
}
