// The certificates of a driver's secure connection: the server's, which an operator approves, and the gateway's.

import { request, send } from "../../lib/api.js";
import { dateTime } from "../../lib/format.js";
import { badge, button, card, code, confirmAction, download, facts, muted, notice, row, toast } from "../../lib/ui.js";

const CHANGED = "The server's certificate has changed. Either it was renewed, or another machine is posing as the " +
  "server. Approving gives that machine the input's password and commands.";

/**
 * @param {string} target
 * @param {any} peer
 * @param {boolean} canApprove
 * @param {() => unknown} onChange
 */
function serverCard(target, peer, canApprove, onChange) {
  const { fingerprint, thumbprint, subject, uri, validFrom, validUntil, trusted, changed } = peer;
  const tone = changed ? "bad" : "warning";

  async function approve() {
    const consequence = [CHANGED, " The new fingerprint is ", code(fingerprint)];
    if (changed && !await confirmAction("Approve the changed certificate?", consequence, "Approve")) return;
    await request("PUT", `${target}/trust`, { json: { fingerprint } });
    toast("Approved the certificate.");
    await onChange();
  }

  async function withdraw() {
    const consequence = 'The input stops, unless its setting "trust" has this fingerprint.';
    if (!await confirmAction("Withdraw the approval?", consequence, "Withdraw")) return;
    await request("DELETE", `${target}/trust`);
    await onChange();
  }

  const state = trusted ? badge("Trusted", "good") : badge("Untrusted", tone);
  return card({ title: "The server's certificate", actions: state },
    !trusted && notice(tone, changed && `${CHANGED} `, "Compare either fingerprint with the one that the server shows."),
    facts([
      ["SHA-256", code(fingerprint)],
      ["SHA-1", code(thumbprint)],
      ["Subject", subject],
      ["URI", uri],
      ["Valid", `${dateTime(validFrom)} to ${dateTime(validUntil)}`],
    ]),
    canApprove && row(trusted
      ? button("Withdraw the approval", withdraw)
      : button("Approve", approve, { kind: changed ? "danger" : "primary" })));
}

/**
 * @param {string} target The input's path.
 * @param {any} input
 * @param {boolean} canApprove
 * @param {() => unknown} onChange
 */
export function certificateCards(target, { name, status }, canApprove, onChange) {
  const { certificate, peer } = status.driver ?? {};

  async function save() {
    const response = await send("GET", `${target}/certificate`, { headers: { Accept: "*/*" } });
    download(`tidegate-${name}.der`, await response.blob());
    await onChange();
  }

  return [
    peer && serverCard(target, peer, canApprove, onChange),
    card({ title: "The gateway's certificate" },
      muted("If the server refuses the gateway, add this certificate to the server's trusted clients."),
      certificate && facts([
        ["SHA-256", code(certificate.fingerprint)],
        ["SHA-1", code(certificate.thumbprint)],
        ["URI", certificate.uri],
      ]),
      row(button("Download the certificate", save, { icon: "download" }))),
  ];
}
