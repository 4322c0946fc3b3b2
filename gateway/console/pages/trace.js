// "Why did my message not arrive?": shows each step of one message's path.

import { DATA_KINDS } from "../lib/devices.js";
import { fill, h } from "../lib/dom.js";
import { checkbox, field, form, input, select, textArea } from "../lib/form.js";
import { count } from "../lib/format.js";
import { icon } from "../lib/icons.js";
import { readsOwnBroker } from "../lib/inputs.js";
import { parseJsonField } from "../lib/json.js";
import { INPUTS, canManageDelivery, describeSelector, getAll, selectorIn } from "../lib/resources.js";
import { hasRole } from "../lib/session.js";
import { card, codeBlock, disclosure, emptyState, linkButton, notice, pageHeader, showError } from "../lib/ui.js";
import { Trace } from "./trace/explain.js";
import { recentMessages } from "./trace/recent.js";

/** @import { Page } from "../lib/page.js" */
/** @import { Branch } from "./trace/explain.js" */
/** @import { Picked } from "./trace/recent.js" */
/** @import { Step } from "./trace/steps.js" */

const EXAMPLE =
  '{"source": {"id": "1000"}, "type": "reading", "time": "2026-12-01T10:00:00Z", "T": {"T": {"value": 21}}}';

/** @param {Step} step */
function stepElement({ title, tone, text, stops, body, action }) {
  return h("li", { class: `${tone} ${stops ? "trace-stop" : ""}` },
    icon(tone === "good" ? "check" : !stops ? "info" : tone === "bad" ? "close" : "pause"),
    h("div", null,
      h("strong", null, title), text,
      body !== undefined && disclosure("Show the result", () => codeBlock(body)),
      action && h("div", { class: "row" }, linkButton(...action, { small: true }))));
}

/** @param {Step[]} steps */
function pathElement(steps) {
  return h("ol", { class: "plain trace-path" }, steps.map(stepElement));
}

/**
 * @param {Branch[]} branches
 * @param {boolean} isComplete
 */
function verdict(branches, isComplete) {
  const steps = branches.flatMap((branch) => branch.steps);
  const titles = (/** @type {Step[]} */ chosen) => [...new Set(chosen.map(({ title }) => title))];
  const stops = steps.filter((step) => step.stops);
  const arrivals = steps.filter((step) => step.arrives);
  const [tone, heading] = /** @type {["good" | "warning" | "bad" | "info", string]} */ (
    arrivals.length > 0 ? (stops.length > 0 ? ["warning", "The message reaches only some consumers."]
      : arrivals.every((step) => step.isLater) ? ["info", "A processor takes it. Its results can arrive later."]
        : ["good", "The message arrives."])
      : isComplete && stops.some((step) => step.tone !== "info") ? ["bad", "The message does not arrive."]
        : ["info", "The trace ends before a consumer."]);
  return notice(tone, h("strong", null, heading),
    h("ul", { class: "trace-verdict" }, titles([...stops, ...arrivals]).map((title) => h("li", null, title))));
}

/** @param {Trace} trace */
function resultOf({ branches, omitted }) {
  const related = branches.filter(({ unrelated }) => !unrelated);
  const others = branches.filter(({ unrelated }) => unrelated);
  return [
    verdict(related, omitted === 0),
    omitted > 0 && notice("warning", `This trace is incomplete: ${count(omitted, "more check")} did not run. ` +
      "To trace one output or subscription, start from its page."),
    related.map(({ title, steps }) => card({ title }, pathElement(steps))),
    others.length > 0 && card({}, h("details", null,
      h("summary", null, `Others that do not select it (${others.length})`),
      pathElement(others.map(({ steps }) => ({ ...steps[0], stops: false, tone: "neutral" }))))),
    h("small", { class: "muted" }, "The trace uses the current settings, and the state that decoders and " +
      "processors have now. Filters start afresh, so one such as deadband may drop the real message. " +
      "The sender's login and permissions are not checked."),
  ];
}

/** @param {Page} page */
export async function render({ root, query, signal }) {
  const canTraceRaw = hasRole("TIDEGATE_INPUT_ADMIN");
  const inputs = await getAll(INPUTS, signal);
  const otherInputs = inputs.filter((item) => !item.discovery && !readsOwnBroker(item)).map(({ name }) => name);
  const selector = selectorIn(query);
  const placeholder = () => card({}, emptyState("trace", "Pick or paste a message",
    "You will see each step of its way, and where it stops. Nothing is stored or sent."));
  const result = h("section", { class: "stack", "aria-label": "Path of the message", tabindex: -1 }, placeholder());

  /** @type {[string, string][]} */
  const formats = canTraceRaw ? [["raw", "MQTT or webhook payload"]] : [];
  for (const [api, title] of Object.entries(DATA_KINDS)) {
    if (canManageDelivery()) formats.push([api, `${title} as JSON`]);
  }
  const format = select("format", formats, selector && "measurements");
  const via = select("via", [["", "This gateway's broker"], ...otherInputs], query.get("input"));
  const topic = input("topic", query.get("topic"), { required: true, placeholder: "tele/kitchen/SENSOR" });
  const clientId = input("clientId", "", { placeholder: "Optional" });
  const payload = textArea("payload", "", { rows: 6 });
  const base64 = checkbox("isBase64", "The payload is in Base64");
  const isBase64 = /** @type {HTMLInputElement} */ (base64.firstChild);
  const rawFields = h("fieldset", { class: "stack" }, otherInputs.length > 0 && field("Arrives through", via),
    h("div", { class: "fields" }, field("Topic", topic), field("Client ID", clientId)));
  /** The fields of a picked raw message that the form does not show. */
  let hiddenFields = {};
  let running = new AbortController();

  async function trace() {
    running.abort();
    running = new AbortController();
    const current = new Trace(AbortSignal.any([signal, running.signal]), selector);
    fill(result, notice("info", "Tracing…"));
    try {
      if (format.value === "raw") {
        if (/[+#]/.test(topic.value)) throw new Error("The topic of a message cannot contain + or #.");
        const content = { [isBase64.checked ? "payloadBase64" : "payload"]: payload.value };
        const message = { ...hiddenFields, topic: topic.value, clientId: clientId.value || undefined, ...content };
        await current.followRaw(message, via.value);
      } else {
        const body = parseJsonField("The payload", payload.value);
        if (body?.constructor !== Object) throw new Error("The payload must be one JSON object.");
        await current.followObject({ api: format.value, body });
      }
    } catch (error) {
      if (current.signal.aborted) return;
      fill(result, placeholder());
      throw error;
    }
    fill(result, ...resultOf(current));
    result.focus({ preventScroll: true });
    if (result.getBoundingClientRect().top > innerHeight / 2 || scrollY > 0) result.scrollIntoView();
  }

  const editor = form({
    submitText: "Trace",
    // A link names the message to trace, which a draft must not replace.
    draftName: `trace:${query}`,
    submit: async () => {
      try {
        await trace();
      } finally {
        // Submitting discards the draft, but the user usually comes back to this message after a fix.
        payload.dispatchEvent(new Event("input", { bubbles: true }));
      }
    },
    update: () => {
      base64.hidden = rawFields.hidden = rawFields.disabled = format.value !== "raw";
      payload.placeholder = rawFields.hidden ? EXAMPLE : '{"ENERGY": {"Power": 40}}';
    },
  }, field("Format", format), rawFields, field("Payload", payload), base64);
  topic.addEventListener("input", () => (hiddenFields = {}));

  /** @param {Picked} message */
  async function pick({ raw, input: inputName = "", api = "raw", body }) {
    format.value = api;
    payload.value = raw ? raw.payload ?? raw.payloadBase64 : JSON.stringify(body, null, 2);
    if (raw) {
      via.value = otherInputs.includes(inputName) ? inputName : "";
      [topic.value, clientId.value, isBase64.checked] = [raw.topic, raw.clientId ?? "", raw.payload === undefined];
      hiddenFields = { time: raw.time, properties: raw.properties, transport: raw.transport };
    }
    payload.dispatchEvent(new Event("input", { bubbles: true }));
    if (!raw?.truncated) return trace();
    running.abort();
    fill(result, notice("warning", "The gateway has kept only the start of this payload. Paste all of it, or pick " +
      "the message from the samples of its input."));
  }

  const recent = recentMessages(inputs, query, signal, pick);
  const [newest] = await recent?.refresh() ?? [];
  fill(root,
    pageHeader("Trace a message", {
      description: selector
        ? [`This trace covers one ${describeSelector(selector).noun}. `,
          h("a", { href: "#/trace" }, "Trace through all of them")]
        : "Why did a message not arrive? Follow it from its input to the outputs.",
    }),
    h("div", { class: "trace-layout" },
      h("div", { class: "stack" },
        recent?.element, card({ title: recent ? "Or paste one" : "Paste a message" }, editor)),
      result));
  // A failure must not replace the page, on which the user can pick another message.
  const isRequested = query.has("input") || newest?.raw?.topic === query.get("topic");
  if (newest?.raw && isRequested) await pick(newest).catch(showError);
}
