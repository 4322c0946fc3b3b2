// The kinds of input that the gateway reads at intervals: a URL, and the box itself.

import { checkbox, field, fields, folded, input, parseHeaders, passwordInput, textArea, urlInput } from "../form.js";
import { duration } from "../format.js";
import { muted, notice } from "../ui.js";

/** @import { InputKind } from "../inputs.js" */

const POLL_SECONDS = 10;
const TIMEOUT_SECONDS = 10;
const HOST_SECONDS = 60;
const PEM = { rows: 2, placeholder: "PEM text" };

/**
 * @param {string} name
 * @param {number | undefined} value
 * @param {number} placeholder The default.
 */
function secondsInput(name, value, placeholder) {
  return input(name, value, { type: "number", min: 1, placeholder });
}

/** @param {any} current */
function pollControls({ poll }) {
  const secret = { rows: 2, "data-secret": true };
  return [
    field("URL", urlInput("pollUrl", poll?.url, { required: true, placeholder: "http://192.168.1.30/status" })),
    fields(
      field("Seconds between requests", secondsInput("pollSeconds", poll?.seconds, POLL_SECONDS)),
      field("Timeout in seconds", secondsInput("timeoutSeconds", poll?.timeoutSeconds, TIMEOUT_SECONDS))),
    notice("warning", "Another URL, user or CA removes the stored password, token, headers and key. Enter them again."),
    folded("Login, headers and TLS",
      poll && muted("Leave the password, token, headers and key blank to keep the stored ones."),
      fields(
        field("HTTP user", input("pollUser", poll?.user)),
        field("HTTP password", passwordInput("pollPassword")),
        field("Token", passwordInput("token"), "Replaces {token} in the URL.")),
      field("Headers", textArea("headers", "", { ...secret, placeholder: "X-Api-Key: secret" }), "One per line."),
      field("Trusted CAs", textArea("ca", poll?.tls?.ca, PEM)),
      field("Client certificate", textArea("certificate", poll?.tls?.certificate, PEM)),
      field("Private key", textArea("key", "", { ...PEM, ...secret })),
      poll && checkbox("removesSecrets", "Remove the secrets that I left blank")),
  ];
}

/** @param {Record<string, any>} values */
function readPoll(values) {
  const { ca, certificate, key, headers, removesSecrets } = values;
  const blank = removesSecrets ? "" : undefined;
  const tls = { ca: ca || undefined, certificate: certificate || undefined, key: key || (certificate ? blank : "") };
  return {
    url: values.pollUrl.trim(),
    seconds: Number(values.pollSeconds) || undefined,
    timeoutSeconds: Number(values.timeoutSeconds) || undefined,
    user: values.pollUser || undefined,
    password: values.pollPassword || blank,
    token: values.token || blank,
    headers: headers.trim() || removesSecrets ? parseHeaders(headers) : undefined,
    tls: ca || certificate || key ? tls : undefined,
  };
}

/** @type {InputKind} */
export const POLL = {
  title: "HTTP polling",
  choice: "A URL, at intervals",
  isWithoutTopic: true,
  describe: ({ poll }) => `Polls ${poll.url}`,
  controls: pollControls,
  update({ pollUrl, pollUser, ca }, { poll }, controls) {
    const hasSecrets = poll && (poll.user || poll.headerNames || poll.tls?.certificate || poll.url.includes("{token}"));
    const isSameLogin = pollUrl.trim() === poll?.url && pollUser === (poll.user ?? "") && ca === (poll.tls?.ca ?? "");
    controls.querySelector(".notice")?.toggleAttribute("hidden", !hasSecrets || isSameLogin);
  },
  read: readPoll,
  facts: ({ poll }) => [
    ["Interval", duration(poll.seconds ?? POLL_SECONDS)],
    ["User", poll.user],
    ["Headers", poll.headerNames?.join(", ")],
  ],
};

/** @type {InputKind} */
export const HOST = {
  title: "This box",
  choice: "This box: CPU, memory, disk and temperature",
  needsOperator: true,
  isWithoutTopic: true,
  isWithoutDecoder: true,
  controls: ({ host }) => field("Seconds between readings", secondsInput("hostSeconds", host?.seconds, HOST_SECONDS),
    "The box appears as a device with the name of this input."),
  read: ({ hostSeconds }) => ({ seconds: Number(hostSeconds) || undefined }),
  facts: ({ host }) => [["Interval", duration(host.seconds ?? HOST_SECONDS)]],
};
