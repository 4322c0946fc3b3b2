// The gateway's interfaces `notices` and `sender`. Each call leaves the sandbox, so ordinary messages need few.

import { notices, sender } from "./runner.js";

const MAX_EXCERPT_LENGTH = 40;

/**
 * Reports a notice about the current message. The gateway keeps the first text of each subject.
 * @param {string} subject
 * @param {string} text
 */
export function report(subject, text) {
  notices.report(subject.toWellFormed(), text.toWellFormed());
}

/**
 * Declares a setting that should match some message.
 * @param {string} subject
 * @param {string} text The notice to show until a message matches.
 */
export function expect(subject, text) {
  notices.expect(subject.toWellFormed(), text.toWellFormed());
}

/** @param {string} subject */
export function confirm(subject) {
  notices.confirm(subject.toWellFormed());
}

/**
 * Replaces the notice of an expectation with one that names what the user probably meant.
 * @param {string} subject
 * @param {string} setting
 * @param {string} written
 * @param {string} found
 */
export function reportNearMiss(subject, setting, written, found) {
  confirm(subject);
  report(subject,
    `\`${written}\` in the setting \`${setting}\` matches nothing, but the data has \`${found}\`; write that`);
}

/** Returns the user that published the current message. */
export function currentUser() {
  return sender.user() ?? undefined;
}

/**
 * Returns the start of a text in backticks.
 * @param {string} text
 */
export function excerpt(text) {
  return `\`${text.slice(0, MAX_EXCERPT_LENGTH)}${text.length > MAX_EXCERPT_LENGTH ? "..." : ""}\``;
}

/**
 * Returns a name without its case and punctuation, in which users' mistakes usually are.
 * @param {string} name
 */
export function fold(name) {
  return name.toLowerCase().replace(/[^a-z\d\x80-\uffff]/g, "");
}
