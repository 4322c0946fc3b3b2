// Lists, retries and discards the messages that a fault has stopped: held messages and dead letters.

import { get, path, request } from "./api.js";
import { messageSubject } from "./devices.js";
import { fill, h, isolate } from "./dom.js";
import { count, dateTime, number, shorten } from "./format.js";
import { ownFieldsText, parseExactly } from "./json.js";
import { payloadButton, payloadPreview, viewsOf } from "./payload.js";
import { pageFrom, pageOf, pageQuery, pagedTable } from "./table.js";
import { button, card, code, confirmAction, muted, timeAgo, toast } from "./ui.js";

/** @import { Child } from "./dom.js" */

const MAX_LISTED_HELD = 100;
const MAX_REASON_CHARS = 300;
/** Retrying all dead letters stops after this many failures in a row, because the destination may be down. */
const MAX_FAILURES = 10;

/** @param {any} message A raw message has a payload, and a decoded one has a body. */
function payloadOf({ payload, payloadBase64, body, bodyBase64 }) {
  return { payload: payload ?? body, payloadBase64: payloadBase64 ?? bodyBase64 };
}

/** @param {any} message */
function preview(message) {
  const isJson = viewsOf({ payload: message.body })[0] === "JSON";
  return payloadPreview(isJson ? { payload: ownFieldsText(parseExactly(message.body)) } : payloadOf(message));
}

/** @param {any} message */
export function messageButton(message) {
  const properties = Object.entries(message.properties ?? {}).map((entry) => h("div", null, entry.join(": ")));
  return payloadButton("Message", payloadOf(message), [
    ["Topic", message.topic],
    ["Message", message.notification && `${message.action} ${message.notification}`],
    ["ID", message.messageId],
    ["Time", dateTime(message.time)],
    ["Client ID", message.clientId],
    ["User", message.user],
    ["Properties", properties.length > 0 && properties],
    ["Source", message.source],
    ["Reason", message.error],
  ]);
}

/**
 * @param {boolean} showsReasons
 * @param {(message: any) => HTMLElement[]} [actions]
 * @returns {(import("./table.js").Column<any> | false)[]}
 */
function messageColumns(showsReasons, actions) {
  return [
    { title: "Message", cell: ({ topic, source, notification }) =>
      (notification ? messageSubject(notification) : code(topic ?? source)) },
    { title: "Payload", cell: preview },
    showsReasons && { title: "Reason", cell: ({ error }) => h("span", { class: error ? "fault" : "muted" },
      error ? shorten(error, MAX_REASON_CHARS) : "Waits behind an earlier message") },
    { title: "Time", cell: ({ time }) => timeAgo(time) },
    { title: "Actions", kind: "actions", cell: (message) => [messageButton(message), actions?.(message)] },
  ];
}

/**
 * A table of messages. They can be large, so they are only read again when `version` changes.
 * @param {boolean} showsReasons
 * @param {() => Promise<any[]>} read
 * @param {() => Child} empty
 */
export function messageTable(showsReasons, read, empty) {
  /** @type {any[]} */
  let messages = [];
  let loadedVersion = "";
  const list = pagedTable({ columns: messageColumns(showsReasons), load: (page) => pageOf(messages, page), empty });
  return {
    element: list.element,
    async update(/** @type {string} */ version) {
      // The gateway may only learn a reason at its first retry.
      const lacksReason = showsReasons && !messages[0]?.error;
      if (version !== loadedVersion || lacksReason) messages = await read();
      loadedVersion = version;
      await list.refresh();
    },
  };
}

/**
 * @param {() => Promise<{passed: number, left: number, stopReason?: string}>} retry
 * @param {() => unknown} onChange
 */
function retryAllButton(retry, onChange) {
  return button("Retry all", async () => {
    const { passed, left, stopReason } = await retry();
    const result = `${count(passed, "message")} went through; ${number(left)} left.`;
    toast(stopReason ? `${result} Stopped: ${stopReason}` : result, left > 0 ? "warning" : "good");
    await onChange();
  }, { small: true });
}

/**
 * @param {string} text
 * @param {string} consequence
 * @param {string} target
 * @param {() => unknown} onChange
 * @param {string} [label]
 */
function discardButton(text, consequence, target, onChange, label) {
  return button(text, async () => {
    if (!(await confirmAction(`${label ?? `${text} messages`}?`, consequence, "Discard"))) return;
    const result = await request("DELETE", target);
    toast(`Discarded ${count(result?.discarded ?? result?.deleted ?? 1, "message")}.`);
    await onChange();
  }, { small: true, kind: "danger", label });
}

/**
 * @param {string} url The API path below which the held messages are.
 * @param {() => unknown} onChange
 */
export function heldMessageButtons(url, onChange) {
  async function retry() {
    const { decoded, passed, dropped, held } = await request("POST", `${url}/release`);
    return { passed: decoded ?? passed + dropped, left: held };
  }
  return [
    retryAllButton(retry, onChange),
    discardButton("Discard failing", "Messages that still fail are deleted. Those that wait behind them continue.",
      `${url}/held`, onChange),
    discardButton("Discard all", "All held messages are deleted, including those that only wait behind a failing one.",
      `${url}/held?all=true`, onChange),
  ];
}

/**
 * The held messages of an input, a subscription or an output. The card is hidden while there are none.
 * @param {string} url
 * @param {AbortSignal} signal
 * @param {() => unknown} onChange
 */
export function heldCard(url, signal, onChange) {
  let areAllSetAside = false;
  async function read() {
    const { messages } = await get(`${url}/held`, { limit: MAX_LISTED_HELD }, signal);
    areAllSetAside = messages.every((/** @type {any} */ message) => message.setAside);
    return messages;
  }
  const list = messageTable(true, read, () => null);
  const summary = h("p", { class: "muted" });
  let actionCount = 0;
  const actions = heldMessageButtons(url, () => {
    actionCount++;
    return onChange();
  });
  const element = card({ title: "Held messages", actions, class: "held-messages" }, summary, list.element);
  return {
    element,
    /**
     * @param {number} total
     * @param {string} version Changes when the messages may have changed.
     */
    async update(total, version, isSetAside = false) {
      if (total > 0) await list.update([total, version, actionCount].join());
      element.hidden = total === 0;
      const text = isSetAside || areAllSetAside
        ? "These messages were set aside, and later ones continue. Discard those that are damaged."
        : "Once the fault is fixed or its message discarded, these messages follow in order. Other sources continue.";
      fill(summary, text, total > MAX_LISTED_HELD && ` These are the oldest of ${number(total)}.`);
    },
  };
}

/**
 * The dead letters of an output or a consumer. The card is hidden while there are none.
 * @param {string} url
 * @param {AbortSignal} signal
 * @param {() => unknown} onChange
 * @param {string} [consumerName] Only for a consumer that is not an output.
 */
export function deadLetterCard(url, signal, onChange, consumerName) {
  const target = `${url}/dead-letters`;
  const consequence = "Discarded messages can no longer be delivered.";
  /** The IDs of the retries in flight. One can outlast several refreshes of the table, which replace its buttons. */
  const retrying = new Set();
  let total = 0;

  /** @param {string} id */
  function retry(id) {
    retrying.add(id);
    return request("POST", target + path`/${id}/retry`).finally(() => retrying.delete(id));
  }

  /** @param {string} id */
  function retryButton(id) {
    const element = button("Retry", async () => {
      const { delivered, error } = await retry(id);
      toast(delivered ? "Delivered the message." : `Not delivered: ${error}`, delivered ? "good" : "bad");
      await onChange();
    }, { small: true, label: `Retry the message ${id}` });
    if (retrying.has(id)) element.ariaBusy = "true";
    return element;
  }

  async function retryAll() {
    const initial = total;
    let passed = 0;
    let failuresInARow = 0;
    for (let tried = 0; tried < initial && failuresInARow < MAX_FAILURES; tried++) {
      // Those that failed again are still at the start of the list.
      const { deadLetters: [next] } = await get(target, { pageSize: 1, currentPage: tried - passed + 1 }, signal);
      if (!next) break;
      const { delivered, temporary, error } = await retry(next.messageId);
      // Each further attempt would wait up to 20 seconds for a client that does not answer.
      if (consumerName && temporary) return { passed, left: initial - passed, stopReason: error };
      if (delivered) passed++;
      failuresInARow = delivered ? 0 : failuresInARow + 1;
    }
    return { passed, left: initial - passed };
  }

  const list = pagedTable({
    columns: messageColumns(true, ({ messageId: id }) => [
      retryButton(id),
      discardButton("Discard", consequence, target + path`/${id}`, onChange, `Discard the message ${id}`),
    ]),
    async load(page) {
      const letters = pageFrom(await get(target, pageQuery(page), signal), "deadLetters");
      total = letters.total ?? 0;
      element.hidden = total === 0;
      return letters;
    },
    empty: () => null,
  });
  const actions = [retryAllButton(retryAll, onChange), discardButton("Discard all", consequence, target, onChange)];
  const title = consumerName ? ["Dead letters of ", isolate(consumerName)] : "Dead letters";
  const explanation = consumerName
    ? "The consumer failed on these messages, or a user skipped them. A retry needs a connected client."
    : "The destination refused these messages, and later ones continue.";
  /** @type {HTMLElement} */
  const element = card({ title, actions, class: "held-messages" }, muted(explanation), list.element);
  return { element, refresh: list.refresh };
}
