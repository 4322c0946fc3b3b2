// Describes a site's problems and its revision, for the list of sites and for the site's page.

import { h } from "../../lib/dom.js";
import { capitalize, dateTime } from "../../lib/format.js";
import { badge } from "../../lib/ui.js";

/** @import { Revision, Site } from "../../lib/sites.js" */
/** @import { Tone } from "../../lib/ui.js" */
/** @typedef {{summary: string, cause?: string, remedy?: string, tone?: Tone}} SiteProblem */

/** @type {Record<string, {label: string, tone: Tone, meaning?: string}>} */
const REVISION_STATES = {
  failed: { label: "Failed", tone: "bad", meaning: "Something failed during the trial, so the site has gone back." },
  refused: { label: "Refused", tone: "bad", meaning: "The revision does not fit the site, which has changed nothing." },
  away: { label: "Away", tone: "warning" },
  waiting: { label: "Waiting", tone: "info", meaning: "The site has not begun yet." },
  downloading: { label: "Downloading", tone: "info" },
  trial: { label: "On trial", tone: "info", meaning: "The site goes back by itself if something fails." },
  ahead: { label: "Ahead", tone: "warning" },
  unmanaged: { label: "Unmanaged", tone: "neutral" },
  current: { label: "Current", tone: "good" },
};

/** @param {Revision} revision */
export function revisionState({ state }) {
  return REVISION_STATES[state] ?? { label: capitalize(state), tone: "neutral" };
}

/**
 * The revision that a site runs, and the one that it is to run if that is another. The state of the roll-out stands
 * beside the latter, so that "Refused" cannot be read as being about the revision that runs.
 * @param {Revision} revision
 */
export function revisionNumbers(revision) {
  const { running, wanted, state } = revision;
  const { label, tone } = revisionState(revision);
  const withState = (/** @type {number | string} */ text) => h("span", null, text, " ", badge(label, tone));
  if (wanted !== undefined && wanted !== running) return { runs: running ?? "none", target: withState(wanted) };
  // A site that accepts revisions is "current" before the first roll-out.
  return { runs: state === "current" && running === undefined ? "none yet" : withState(running ?? "none") };
}

/**
 * The problem of a site that has missed its heartbeats.
 * @param {Site} site
 * @returns {SiteProblem[]}
 */
export function silenceProblems({ state, lastSeen }) {
  if (state !== "silent") return [];
  return [{
    summary: "The site does not respond",
    cause: `Its last request arrived on ${dateTime(lastSeen)}. Its values, alarms and report may have changed since.`,
    remedy: "Check the site's power, network and clock.",
    tone: "bad",
  }];
}

/**
 * What the central gateway has noticed about the requests of a site.
 * @param {Site} site
 * @returns {SiteProblem[]}
 */
export function centralProblems({ isKeyShared, hasConflict, refusal, isFilling }) {
  /** @type {SiteProblem[]} */
  const problems = [];
  if (isKeyShared) {
    problems.push({
      summary: "Several gateways use its key",
      cause: "Their data is mixed, and none of them gets revisions.",
      remedy: "Give each gateway a key of its own.",
      tone: "bad",
    });
  } else if (hasConflict) {
    problems.push({
      summary: "Several gateways used its key in the last 15 minutes",
      cause: "Only one uses it now, but their data of that time is mixed.",
      remedy: "Give the other gateway a key of its own before it connects again.",
    });
  }
  if (refusal) {
    problems.push({ summary: refusal, remedy: "Check the site's quotas on this gateway.", tone: "bad" });
  } else if (isFilling) {
    problems.push({
      summary: "Its share of this disk is nearly full",
      remedy: "Give this gateway's database more space, or keep less history.",
    });
  }
  return problems;
}
