// Describes the source of an input, and acts on its held messages.

import { path, request } from "./api.js";
import { count, number } from "./format.js";
import { INPUTS } from "./resources.js";
import { button, confirmAction, toast } from "./ui.js";

/** @param {any} input */
export function readsOwnBroker({ webhook, broker, stream }) {
  return !webhook && !broker && !stream;
}

/** @param {any} input */
export function describeSource({ webhook, broker, stream }) {
  if (webhook) return "Webhook";
  if (broker) return `Broker ${broker.url}`;
  return stream ? `Stream ${stream}` : "This gateway's broker";
}

/**
 * The buttons that retry and discard an input's held messages.
 * @param {string} name
 * @param {() => unknown} onChange
 */
export function heldMessageButtons(name, onChange) {
  const target = INPUTS + path`/${name}`;

  async function retry() {
    const { decoded, held } = await request("POST", `${target}/release`);
    toast(`Decoded ${count(decoded, "message")}; ${number(held)} still held.`, held > 0 ? "warning" : "good");
    await onChange();
  }

  /** @param {boolean} all */
  async function discard(all) {
    const consequence = all
      ? "All held messages are deleted, including those that only wait behind a failing one."
      : "Messages that still fail are deleted. Those that wait behind them are decoded.";
    if (!(await confirmAction(`Discard ${all ? "all held" : "the failing"} messages?`, consequence, "Discard"))) return;
    const { discarded } = await request("DELETE", `${target}/held`, { query: { all } });
    toast(`Discarded ${count(discarded, "message")}.`);
    await onChange();
  }

  return [
    button("Retry", retry, { small: true }),
    button("Discard failing", () => discard(false), { small: true, kind: "danger" }),
    button("Discard all", () => discard(true), { small: true, kind: "danger" }),
  ];
}

/**
 * The gateway does not know a reverse proxy's scheme and path prefix. Another host comes from `http.public_url`.
 * @param {{url: string}} webhook
 */
export function webhookUrl({ url }) {
  const own = new URL(`..${url.slice(url.lastIndexOf("/tidegate/v1/webhooks/"))}`, location.href);
  return new URL(url).hostname === own.hostname ? own.href : url;
}
