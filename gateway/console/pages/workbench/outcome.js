// Shows a message, and what a plugin makes of it, in readable form.

import { h } from "../../lib/dom.js";
import { icon } from "../../lib/icons.js";
import { STANDARD_FIELDS, isSameJson } from "../../lib/json.js";
import { payloadExcerpt } from "../../lib/payload.js";
import { findNumbers } from "../../lib/plugins.js";
import { badge, codeBlock, disclosure, notice } from "../../lib/ui.js";
import { breakable, valueName, valueText } from "../../lib/values.js";

/** @import { Child } from "../../lib/dom.js" */

const MAX_CHARS = 600;
const MAX_VALUES = 24;
const MAX_OBJECTS = 10;

/** @param {import("../../lib/payload.js").Payload} message */
function excerpt(message) {
  const shown = payloadExcerpt(message, MAX_CHARS);
  // Compact JSON has no spaces, so lines would otherwise break inside names and numbers.
  return h("pre", { class: "workbench-payload" }, shown.split(/(?<=,)/).map((part) => [part, h("wbr")]));
}

/**
 * Lists the values in a JSON value by their dotted names. A series counts as one value.
 * @param {any} value
 * @param {string} name
 * @returns {[string, string][]}
 */
function flatten(value, name = "") {
  if (value?.constructor !== Object || Object.keys(value).length === 0) return [[name, JSON.stringify(value)]];
  const { value: reading, unit, ...rest } = value;
  const isSeries = name !== "" && (typeof reading === "number" || reading?.rawJSON) && typeof (unit ?? "") === "string";
  const inner = Object.entries(isSeries ? rest : value).flatMap(([key, field]) =>
    flatten(field, name ? valueName(name, key) : key));
  return isSeries ? [[name, `${JSON.stringify(reading)} ${unit ?? ""}`.trim()], ...inner] : inner;
}

/** @param {[string, Child][]} entries */
function valueList(entries) {
  const more = entries.length - MAX_VALUES;
  return [
    entries.length > 0 && h("dl", { class: "workbench-values" }, entries.slice(0, MAX_VALUES).map(([name, value]) =>
      h("div", null, h("dt", null, breakable(name)),
        h("dd", null, typeof value === "string" ? value.slice(0, MAX_CHARS) : value)))),
    more > 0 && h("small", { class: "muted" }, `and ${more} more`),
  ];
}

/**
 * A measurement, event or other object.
 * @param {any} object
 */
function objectView({ api = "measurements", externalId, deviceName, source, body, text, base64 }) {
  if (body?.constructor !== Object) return excerpt({ payload: text ?? JSON.stringify(body), payloadBase64: base64 });
  const device = externalId ?? deviceName ?? `Device ${source ?? body.source?.id ?? "without ID"}`;
  const own = Object.entries(body).filter(([key]) => !STANDARD_FIELDS.includes(key));
  return h("div", null,
    h("div", { class: "workbench-object" }, icon(api === "alarms" ? "alarm" : "device"),
      h("strong", null, String(device)),
      h("span", { class: "muted" }, api.replace(/s$/, ""), typeof body.type === "string" && ` · ${body.type}`)),
    valueList(own.flatMap(([key, value]) => flatten(value, key))));
}

/** @param {{externalId: string, name: string, value: boolean | string | null}[]} values */
function textValuesView(values) {
  const devices = [...new Set(values.map(({ externalId }) => externalId))];
  return devices.slice(0, MAX_OBJECTS).map((device) => {
    const own = values.filter((one) => one.externalId === device);
    const kind = own.some(({ value }) => value !== null) ? "on/off and text" : "no reading";
    return h("div", null,
      h("div", { class: "workbench-object" },
        icon("device"), h("strong", null, device), h("span", { class: "muted" }, kind)),
      valueList(own.map(({ name, value }) => [name, value === null ? "Unavailable" : valueText(value)])));
  });
}

/** @param {import("./trials.js").Sample} sample */
export function messageView({ message, deviceName }) {
  if (message.topic === undefined) {
    return [objectView({ ...message, deviceName }), disclosure("JSON", () => codeBlock(message.body))];
  }
  return [h("code", null, message.topic), excerpt(message)];
}

/**
 * The fields that a transform has added, changed and removed.
 * @param {any} before
 * @param {any} after
 */
function changesView(before, after) {
  const [old, now] = [new Map(flatten(before)), new Map(flatten(after))];
  const changed = [...new Set([...now.keys(), ...old.keys()])].filter((name) => old.get(name) !== now.get(name));
  return valueList(changed.map((name) => [name, [
    old.has(name) && h("del", null, old.get(name)?.slice(0, MAX_CHARS)),
    old.has(name) && now.has(name) && " → ",
    now.has(name) && h("ins", null, now.get(name)?.slice(0, MAX_CHARS)),
  ]]));
}

/**
 * Whether a decoded measurement has no series, or numbers outside the fragments that have one.
 * @param {any} object
 */
function lacksSeries({ api = "measurements", body }) {
  const hasSeries = (/** @type {any} */ fragment) =>
    Object.values(fragment ?? {}).some((series) => typeof series?.value === "number" || series?.value?.rawJSON);
  const own = Object.entries(body ?? {}).filter(([key]) => !STANDARD_FIELDS.includes(key)).map(([, value]) => value);
  return api === "measurements" &&
    (!own.some(hasSeries) || own.some((value) => !hasSeries(value) && findNumbers(value).length > 0));
}

/** @param {{reason: string}} fault */
export function faultText({ reason }) {
  return reason.replace(/^the plugin refused: /, "");
}

/**
 * A word for a result, and its tone.
 * @param {any} result
 * @param {any} [message]
 * @returns {[string, import("../../lib/ui.js").Tone]}
 */
export function verdictOf({ verdict, objects, values, messages, body }, message) {
  if (verdict === "fault") return ["Fails", "bad"];
  if (verdict === "pass") return ["Passed", "good"];
  if (verdict === "drop") return ["Dropped", "neutral"];
  if (verdict === "shaped") return isSameJson(body, message.body) ? ["Unchanged", "neutral"] : ["Changed", "good"];
  if (objects?.some(lacksSeries)) return ["Series missing", "warning"];
  if (objects) return objects.length > 0 || values ? ["Decoded", "good"] : ["No data", "neutral"];
  return messages.length > 0 ? ["Emitted", "good"] : ["Nothing emitted", "neutral"];
}

/**
 * Returns the notices about the settings that match none of the decoded messages.
 * @param {any[]} results
 * @returns {string[]}
 */
export function unmatchedSettings(results) {
  /** @type {{subject: string, text: string}[][]} */
  const [first = [], ...others] = results.filter(({ objects }) => objects).map(({ unmatched = [] }) => unmatched);
  const isAlwaysUnmatched = (/** @type {string} */ subject) =>
    others.every((unmatched) => unmatched.some((other) => other.subject === subject));
  return first.filter(({ subject }) => isAlwaysUnmatched(subject)).map(({ text }) => text);
}

/**
 * Whether two results have the same effect. All faults have.
 * @param {any} a
 * @param {any} b
 */
export function hasSameEffect(a, b) {
  const effect = (/** @type {any} */ { verdict, objects, values, messages, body, text, base64 }) =>
    verdict === "fault" || [verdict, objects, values, messages, body, text, base64];
  return isSameJson(effect(a), effect(b));
}

/**
 * @param {any} result
 * @param {any} [message]
 * @param {Child} [note] Goes beside the verdict.
 */
export function resultView(result, message, note) {
  /** @type {{fault?: any, body?: any, log?: any[], notices?: {text: string}[]}} */
  const { fault, body, log = [], notices = [] } = result;
  /** @type {any[]} */
  const objects = result.objects ?? result.messages ?? [];
  const isTransformed = result.verdict === "shaped";
  return h("div", { class: "workbench-side" },
    h("div", { class: "row" }, badge(...verdictOf(result, message)), note),
    fault && h("p", { class: "fault" }, faultText(fault)),
    result.objects?.some(lacksSeries) && notice("warning", "Charts and averages only use values in the form ",
      h("code", null, "group: {name: {value: 21.5}}"), "."),
    objects.slice(0, MAX_OBJECTS).map(objectView),
    objects.length > MAX_OBJECTS && h("small", { class: "muted" }, `and ${objects.length - MAX_OBJECTS} more`),
    textValuesView(result.values ?? []),
    notices.map(({ text }) => notice("info", text)),
    isTransformed && (body?.constructor === Object ? changesView(message.body, body) : objectView(result)),
    log.length > 0 && h("pre", { class: "workbench-log" }, log.map(({ text }) => h("span", null, text))),
    isTransformed && body !== undefined && disclosure("New body", () => codeBlock(body)));
}
