// The button that deletes an object after a confirmation.

import { request } from "./api.js";
import { isolate } from "./dom.js";
import { sendWithRuleConsent } from "./rule-targets.js";
import { button, confirmAction, toast } from "./ui.js";

/**
 * @param {object} options
 * @param {string} options.what Such as `the input plugs`. Only a name at its end may be text from a user.
 * @param {import("./dom.js").Child} options.consequence What is lost.
 * @param {string} options.target
 * @param {import("./api.js").RequestOptions["query"]} [options.query]
 * @param {boolean} [options.checksRules] For what rules may set values of, or through.
 * @param {() => unknown} options.onDeleted
 * @param {[present: string, past: string]} [options.verb]
 * @param {string} [options.text] The button's text, if it is not the verb.
 * @param {boolean} [options.inRow] For a button in a table, which screen readers must tell from the others.
 */
export function deleteButton({ what, consequence, target, query, checksRules, onDeleted, verb, text, inRow }) {
  const [present, past] = verb ?? ["Delete", "Deleted"];
  // The same as `isolate`, for a title that must be a string.
  const isolated = `\u2068${what}\u2069`;
  return button(text ?? present, async () => {
    if (!(await confirmAction(`${present} ${isolated}?`, consequence, present))) return;
    if (!checksRules) await request("DELETE", target, { query });
    else if (!(await sendWithRuleConsent((query) => request("DELETE", target, { query })))) return;
    toast([`${past} `, isolate(what), "."]);
    await onDeleted();
  }, { kind: "danger", small: inRow, label: inRow ? `${present} ${what}` : undefined });
}
