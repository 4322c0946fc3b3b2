// The card that shows the samples, each beside what the draft makes of it.

import { ApiError } from "../../lib/api.js";
import { DATA_KINDS } from "../../lib/devices.js";
import { fill, h } from "../../lib/dom.js";
import { checkbox, field, formDialog, input, select, textArea } from "../../lib/form.js";
import { count, dateTime } from "../../lib/format.js";
import { isSameJson, parseJsonField } from "../../lib/json.js";
import { every } from "../../lib/live.js";
import { matchesFilter } from "../../lib/mqtt.js";
import { hasRole } from "../../lib/session.js";
import { badge, button, card, disclosure, emptyState, errorText, notice } from "../../lib/ui.js";
import { faultText, hasSameEffect, messageView, resultView, unmatchedSettings, verdictOf } from "./outcome.js";
import { parseSettings } from "./settings.js";
import { runTrial } from "./trials.js";

/** @import { Draft, Problem } from "./code.js" */
/** @import { Sample, Trial } from "./trials.js" */

const TYPING_DELAY_MS = 200;
const RETRY_MS = 2000;
const MAX_PASTED = 10;
const MAX_PROBLEMS = 3;

/**
 * @param {object} options
 * @param {import("./targets.js").Target} options.target
 * @param {Draft} options.draft
 * @param {AbortSignal} options.signal
 * @param {(problems: Problem[]) => void} options.onProblems
 * @param {(message: any, fault: Problem) => import("../../lib/dom.js").Child} options.remedies
 * @param {() => void} options.onEdit
 */
export function createPreview({ target, draft, signal, onProblems, remedies, onEdit }) {
  const canTry = hasRole("TIDEGATE_PLUGIN_ADMIN");
  const summary = h("div", { class: "row", role: "status" });
  const body = h("div", { class: "stack" });
  const rows = h("ol", { class: "workbench-samples", tabindex: 0, "aria-label": "Messages and results" });
  /** @type {Sample[]} The messages from the gateway. */
  let loaded = [];
  /** @type {Sample[]} Those and the pasted ones. */
  let samples = [];
  /** @type {Trial | undefined} The last trial that started. It stays visible while the script is unfinished. */
  let trial;
  /** @type {Trial | undefined} The deployed version's results for `samples`. */
  let baseline;
  /** @type {string | undefined} The filter that `loaded` is for. */
  let loadedFilter;
  let [needsSamples, needsRetry, isOutdated, warning] = [true, false, false, ""];
  let [edits, timer] = [0, 0];
  /** The gateway allows few concurrent trials, so this page sends one at a time. */
  let queue = Promise.resolve();

  async function updateSamples() {
    const { filter } = draft.fields;
    if (needsSamples || filter !== loadedFilter) {
      [loaded, loadedFilter, needsSamples] = [await target.loadSamples(draft.fields), filter, false];
    }
    const all = [...loaded, ...draft.pasted.map((message) => ({ message, isPasted: true }))];
    if (!isSameJson(all, samples)) [samples, baseline] = [all, undefined];
  }

  /** Returns `undefined` to a user who may not run trials. */
  async function tryDraft() {
    await updateSamples();
    if (!canTry) return undefined;
    const { deployed, input, secrets, world } = target;
    if (deployed) {
      const context = { topic: input?.topic, input: input?.name, secrets };
      baseline ??= await runTrial(deployed, samples, context, signal).catch((error) => {
        // A deployed version that no longer starts must not keep the user from fixing it.
        if (error.status !== 422) throw error;
        return { results: new Map(), timers: [] };
      });
    }
    const { plugin, version, script, settings: text } = draft.codes[draft.choice];
    const code = { settings: parseSettings(text), ...(script === undefined ? { plugin, version } : { script, world }) };
    return runTrial(code, samples, { topic: draft.fields.filter, input: input?.name, secrets }, signal);
  }

  /** Tries the draft as it is now, and resolves when the results are shown. */
  function run() {
    clearTimeout(timer);
    const edit = ++edits;
    queue = queue.then(async () => {
      if (edit !== edits || signal.aborted) return;
      /** @type {Problem[]} */
      let problems;
      try {
        const result = await tryDraft();
        if (edit !== edits) return;
        [needsRetry, isOutdated, warning] = [false, Boolean(result?.error), result?.warning ?? ""];
        if (!isOutdated) trial = result;
        problems = result?.error ? [result.error] : exceptionsOf(result);
      } catch (error) {
        if (edit !== edits || signal.aborted) return;
        needsRetry = error instanceof ApiError && [0, 503].includes(error.status);
        [isOutdated, warning] = [true, needsRetry ? `${errorText(error)} Your draft is kept.` : ""];
        problems = needsRetry ? [] : [{ reason: errorText(error) }];
      }
      onProblems(problems);
      show();
    }).catch(reportError);
    return queue;
  }

  /** @param {Sample} sample */
  function differs(sample) {
    const [now, before] = [trial?.results.get(sample), baseline?.results.get(sample)];
    return Boolean(now && before && !hasSameEffect(now, before));
  }

  /** @param {Sample} sample */
  function row(sample) {
    const { message, held, isPasted } = sample;
    const [result, time] = [trial?.results.get(sample), message.time ?? message.body.time];
    const remove = () => {
      draft.pasted = draft.pasted.filter((other) => !isSameJson(other, message));
      onEdit();
    };
    const isSelected = !draft.fields.filter || matchesFilter(draft.fields.filter, message.topic);
    return h("li", null,
      h("div", { class: "workbench-side" },
        h("div", { class: "row muted" }, held && badge("Held", "warning"),
          isPasted ? badge("Pasted") : time && dateTime(time),
          isPasted && button("Remove", remove, { kind: "quiet", small: true })),
        messageView(sample),
        held && held !== result?.fault?.reason && h("small", { class: "muted" }, faultText({ reason: held }))),
      h("div", { class: "workbench-side" },
        result ? resultView(result, message, differs(sample) && badge("Differs from deployed", "info"))
          : h("p", { class: "muted" }, isSelected ? "No result." : "The topic filter does not select this message."),
        result?.fault && !isOutdated && h("div", { class: "row" }, remedies(message, result.fault)),
        differs(sample) && disclosure("Deployed version", () => resultView(baseline?.results.get(sample), message))));
  }

  function summaryBadges() {
    if (isOutdated) return trial && badge("Results of an earlier edit", "warning");
    const verdicts = [...(trial?.results ?? [])].map(([{ message }, result]) => verdictOf(result, message));
    const differing = samples.filter(differs).length;
    return [
      [...new Map(verdicts)].map(([word, tone]) =>
        badge(`${word}: ${verdicts.filter(([other]) => other === word).length}`, tone)),
      verdicts.length > 0 && Boolean(baseline?.results.size) &&
        (differing > 0 ? badge(`${count(differing, "result differs", "results differ")} from deployed`, "info")
          : badge("Same as deployed")),
    ];
  }

  function show() {
    const rank = (/** @type {Sample} */ { held, isPasted }) => (isPasted ? 0 : held ? 1 : 2);
    const timers = (trial?.timers ?? []).map((result) =>
      h("li", null, h("p", { class: "muted" }, `Afterwards, the timer of device ${result.timer.source}`),
        resultView(result)));
    const { scrollTop } = rows;
    fill(summary, summaryBadges());
    fill(rows, timers, [...samples].reverse().sort((a, b) => rank(a) - rank(b)).map(row));
    fill(body,
      warning && notice("warning", warning),
      unmatchedSettings([...(trial?.results.values() ?? [])]).map((text) => notice("info", text)),
      !canTry && notice("info", "Trying code on messages needs the role ROLE_TIDEGATE_PLUGIN_ADMIN."),
      samples.length > 0 ? rows
        : emptyState("stream", "No messages yet", "They appear here as soon as one arrives. You can also paste one."));
    rows.scrollTop = scrollTop;
  }

  function refresh() {
    needsSamples = true;
    return run();
  }

  function paste() {
    askForMessage(target.world === "driver" ? "#" : draft.fields.filter ?? null, (message) => {
      draft.pasted = [...draft.pasted, message].slice(-MAX_PASTED);
      onEdit();
    });
  }

  // Samples are only loaded unasked while there are none, so that the list does not move while the user reads it.
  every(RETRY_MS, signal, async () => {
    if (needsRetry) await run();
    else if (loaded.length === 0 && !isOutdated && (await target.loadSamples(draft.fields)).length > 0) await refresh();
  });

  const actions = [button("Paste a message", paste, { small: true }), button("Load newer", refresh, { small: true })];
  return {
    element: card({ title: "Results", actions, class: "workbench-preview" }, summary, body),
    run,
    refresh,
    /** Errors show at the first run. */
    prepare: () => updateSamples().catch(() => {}),
    newestMessage: () => samples.at(-1)?.message,
    schedule() {
      edits++;
      clearTimeout(timer);
      timer = setTimeout(run, TYPING_DELAY_MS);
    },
    /** How many samples the draft fails on, although the deployed version does not. */
    newFaults: () => (isOutdated ? 0 : [...(trial?.results ?? [])]
      .filter(([sample, { fault }]) => fault && !baseline?.results.get(sample)?.fault).length),
  };
}

/**
 * One exception for each line.
 * @param {Trial | undefined} trial
 * @returns {Problem[]}
 */
function exceptionsOf(trial) {
  const faults = [...(trial?.results.values() ?? []), ...(trial?.timers ?? [])].flatMap(({ fault }) =>
    (fault?.line ? [fault] : []));
  const byLine = new Map(faults.map((fault) => [fault.line, { ...fault, reason: faultText(fault) }]));
  return [...byLine.values()].slice(0, MAX_PROBLEMS);
}

/**
 * @param {string | null} filter The input's filter, or `null` for the message of a subscription.
 * @param {(message: any) => void} add
 */
function askForMessage(filter, add) {
  /** @type {(values: Record<string, any>, close: () => void) => void} */
  const submit = ({ topic, api, text, isHex }, close) => {
    if (filter === null) {
      const body = parseJsonField("The body", text);
      if (body?.constructor !== Object) throw new Error("The body must be a JSON object.");
      add({ api, body });
    } else {
      const digits = text.replace(/\s/g, "");
      if (!matchesFilter(filter, topic)) throw new Error(`The topic must match the filter ${filter}.`);
      if (isHex && !/^([\da-f]{2})*$/i.test(digits)) throw new Error("Enter two hexadecimal digits for each byte.");
      const toByte = (/** @type {string} */ pair) => String.fromCharCode(parseInt(pair, 16));
      const payload = isHex ? { payloadBase64: btoa(digits.replace(/../g, toByte)) } : { payload: text };
      add({ topic, time: new Date().toISOString(), ...payload });
    }
    close();
  };
  formDialog("Paste a message", { submitText: "Add", submit },
    filter === null
      ? field("API", select("api", Object.entries(DATA_KINDS)))
      : field("Topic", input("topic", filter.replace(/[+#]/g, "device1"), { required: true })),
    field(filter === null ? "Body as JSON" : "Payload", textArea("text", "", { rows: 7, maxlength: 65_536 })),
    filter !== null && checkbox("isHex", "The text is hexadecimal bytes"));
}
