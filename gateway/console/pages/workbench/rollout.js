// The canary with its comparison, and the versions to roll back to.

import { getIfExists, request } from "../../lib/api.js";
import { fill, h, isolate } from "../../lib/dom.js";
import { count, number } from "../../lib/format.js";
import { every } from "../../lib/live.js";
import { describeUse } from "../../lib/plugins.js";
import { sendWithRuleConsent } from "../../lib/rule-targets.js";
import { pageOf, pagedTable } from "../../lib/table.js";
import { badge, button, card, notice, stat, timeAgo, toast } from "../../lib/ui.js";

/** @import { Target } from "./targets.js" */

const REFRESH_MS = 1000;

/**
 * @param {Target} target
 * @param {import("../../lib/page.js").Page} page
 * @param {() => void} onPromoted
 */
export async function createCanaryCard({ url, place, deployed }, { signal, reload }, onPromoted) {
  const load = async () => (url && deployed ? getIfExists(`${url}/canary`, signal) : null);
  const canary = await load();
  if (!canary?.plugin) {
    const { rolledBack } = canary ?? {};
    return {
      element: rolledBack && notice("warning", `The gateway rolled back the canary ${describeUse(rolledBack)} `,
        timeAgo(rolledBack.at), `: ${rolledBack.reason}`),
    };
  }
  const comparison = h("div", { class: "stack" });
  const show = (/** @type {any} */ figures) => {
    const { messages, equal, passesMore, dropsMore, bodiesDiffer, lastFault, ...versions } = figures;
    const faults = versions.canary.faults;
    const perMessage = (/** @type {any} */ { processorMicroseconds }) =>
      `${number(processorMicroseconds / (messages || 1))} µs`;
    fill(comparison,
      h("div", { class: "stats" },
        stat("Compared", number(messages), { detail: `${number(equal)} with the same result` }),
        stat("Different", number(passesMore + dropsMore + bodiesDiffer), {
          detail: place && `${number(passesMore)} more passed, ${number(dropsMore)} more dropped`,
        }),
        stat("Faults", number(faults),
          { detail: `Deployed: ${number(versions.current.faults)}`, tone: faults ? "bad" : "neutral" }),
        stat("CPU per message", perMessage(versions.canary), { detail: `Deployed: ${perMessage(versions.current)}` })),
      messages === 0 && h("p", { class: "muted" },
        "No message has reached the canary yet. With few devices, a small share may contain none."),
      lastFault && notice("bad", lastFault));
  };
  show(canary.comparison);
  let isEnding = false;
  every(REFRESH_MS, signal, async () => {
    const latest = await load();
    if (latest?.since === canary.since) show(latest.comparison);
    else if (!isEnding) await reload();
  });
  const end = async (/** @type {boolean} */ isPromotion) => {
    isEnding = true;
    const response = isPromotion
      ? sendWithRuleConsent((query) => request("POST", `${url}/canary/promote`, { query }))
      : request("DELETE", `${url}/canary`).then(() => true);
    if (!(await response.finally(() => (isEnding = false)))) return;
    if (isPromotion && isHere) onPromoted();
    await reload();
    if (!isPromotion) toast("Rolled back the canary.");
  };
  const isHere = canary.place === (place ?? "decoder");
  const actions = [button("Roll back", () => end(false)), button("Promote", () => end(true), { kind: "primary" })];
  return {
    running: canary,
    isHere,
    element: card({ title: "Canary", actions },
      h("p", null, h("strong", null, describeUse(canary)),
        ` handles ${number(canary.share * 100)} % of the devices, beside `,
        `${describeUse(canary.current)}. It started `, timeAgo(canary.since), "."),
      comparison),
  };
}

/**
 * @param {object} options
 * @param {any[]} options.versions Oldest first.
 * @param {number | undefined} options.deployed
 * @param {number | undefined} options.canary
 * @param {(version: number) => unknown} options.open
 * @param {(version: number) => unknown} options.deploy
 */
export async function versionsCard({ versions, deployed, canary, open, deploy }) {
  const { element, refresh } = pagedTable({
    columns: [
      { title: "Version", cell: ({ version, quarantine }) => h("div", { class: "row" },
        h("strong", null, `v${version}`),
        version === deployed && badge("Deployed", "good"), version === canary && badge("Canary", "info"),
        quarantine && badge("Quarantined", "bad")) },
      { title: "Uploaded", cell: ({ creationTime, author }) => [timeAgo(creationTime), " by ", isolate(author)] },
      { title: "Actions", kind: "actions", cell: ({ version }) => [
        deployed !== undefined && version < deployed &&
          button("Roll back", () => deploy(version), { small: true, label: `Roll back to version ${version}` }),
        button("Open", () => open(version), { small: true, label: `Open version ${version}` }),
      ] },
    ],
    load: (page) => pageOf([...versions].reverse(), page),
    empty: () => null,
  });
  await refresh();
  return card({ title: `${count(versions.length, "version")} of ${versions[0].name}` }, element);
}
