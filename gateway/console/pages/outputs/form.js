// The forms that create and edit an output.

import { get, path, request } from "../../lib/api.js";
import { fill, h } from "../../lib/dom.js";
import { field, form, input, select, textArea, urlInput } from "../../lib/form.js";
import { icon } from "../../lib/icons.js";
import { navigate } from "../../lib/page.js";
import { OUTPUTS, SUBSCRIPTIONS, getAll, topicPath } from "../../lib/resources.js";
import { hasRole } from "../../lib/session.js";
import { card, emptyState, linkButton, pageHeader, toast } from "../../lib/ui.js";
import { FIELDS, HEADER_FORMATS, KINDS, addressHint, kindOf } from "./kinds.js";

/** @import { Page } from "../../lib/page.js" */
/** @import { Field } from "./kinds.js" */

/** @type {[string, string]} */
const PARENT = ["Outputs", "#/outputs"];

/**
 * @param {Field} spec
 * @param {any} push
 * @param {boolean} required
 */
function createControl({ name, type, example }, push, required) {
  const value = name.split(".").reduce((parent, key) => parent?.[key], push);
  const attributes = { required, placeholder: example };
  if (Array.isArray(type)) {
    return select(name, type.map(([option, text]) => [JSON.stringify(option) ?? "", text]), JSON.stringify(value));
  }
  if (type === "text-area" || type === "secret-area") {
    const text = name === "headers" ? Object.entries(value ?? {}).map((header) => header.join(": ")).join("\n") : value;
    return textArea(name, text, { ...attributes, rows: 3, "data-secret": type === "secret-area" });
  }
  if (type === "password") return input(name, value, { ...attributes, type, autocomplete: "new-password" });
  if (type === "number") return input(name, value, { ...attributes, type, min: 0, step: "any" });
  if (["uri", "_server", "proxy.url"].includes(name)) return urlInput(name, value, attributes);
  return input(name, type === "list" ? value?.join(", ") : value, attributes);
}

/**
 * @param {Field} spec
 * @param {string} text
 */
function parseValue({ name, type }, text) {
  if (text === "") return undefined;
  if (Array.isArray(type)) return JSON.parse(text);
  if (type === "number") return Number(text);
  if (type === "list") return text.split(",").map((item) => item.trim());
  if (name !== "headers") return name === "uri" ? text.trim() : text;
  return Object.fromEntries(text.split("\n").filter((line) => line.trim()).map((line, index) => {
    const [, header, value] = /^([^:]+):(.*)$/.exec(line) ?? [];
    if (!header) throw new Error(`Header ${index + 1} must have the form "Name: value".`);
    return [header.trim(), value.trim()];
  }));
}

/**
 * The controls for `push`. Its other fields are kept.
 * @param {string} kindName
 * @param {any} current `undefined` for a new output.
 */
function pushEditor(kindName, current) {
  const kind = KINDS[kindName];
  const initial = structuredClone(current ?? { deadLetters: true, ...kind.defaults });
  if (kindName === "http" && initial.batch) initial.batch.encoding ??= "array";
  const main = (!current && kind.setup) || kind.main;
  const entries = [...main, ...kind.more.filter((name) => !main.includes(name) && !main.includes(`${name}!`))];
  const fields = entries.map((entry) => {
    let spec = /** @type {Field} */ (FIELDS.find(({ name }) => name === entry.replace("!", "")));
    if (spec.name === "uri") spec = { ...spec, example: kind.example, hint: addressHint(kindName) || undefined };
    if (spec.name === "format" && ["http", "kafka"].includes(kindName)) spec = { ...spec, type: HEADER_FORMATS };
    const control = createControl(spec, initial, entry.endsWith("!"));
    const hint = control.value.includes("***") ? "Leave it unchanged to keep the stored secret." : spec.hint;
    const element = field(spec.label, control, hint);
    element.classList.toggle("outputs-wide", spec.name === "uri" || control.tagName === "TEXTAREA");
    return { spec, element };
  });
  const grid = (/** @type {typeof fields} */ part) =>
    h("div", { class: "fields outputs-fields" }, part.map(({ element }) => element));
  const more = h("details", null, h("summary", null, "More settings"), grid(fields.slice(main.length)));
  // The browser cannot point at an invalid control that is folded away.
  more.addEventListener("invalid", () => (more.open = true), true);

  return {
    element: card({ title: "Destination" }, grid(fields.slice(0, main.length)), more),
    /** @param {Record<string, string>} values */
    update(values) {
      for (const { spec: { needs }, element } of fields) {
        element.hidden = typeof needs === "function" ? !needs(values) : needs !== undefined && values[needs] === "";
      }
    },
    /** @param {Record<string, string>} values */
    read(values) {
      const push = structuredClone(initial);
      const shown = Object.fromEntries(fields.map(({ spec, element }) =>
        [spec.name, element.hidden ? "" : values[spec.name]]));
      for (const { spec } of fields.filter(({ spec }) => !spec.name.startsWith("_"))) {
        const [name, child] = spec.name.split(".");
        const value = parseValue(spec, shown[spec.name]);
        push[name] = child ? { ...push[name], [child]: value } : value;
        if (JSON.stringify(push[name]) === "{}") delete push[name];
      }
      /** @type {any} */
      const composed = current ? {} : kind.compose?.(shown);
      return { ...push, ...composed, ...(composed?.headers && { headers: { ...push.headers, ...composed.headers } }) };
    },
  };
}

/** @param {Page} page */
function renderKinds({ root, query }) {
  const kinds = Object.entries(KINDS).filter(([name]) =>
    !["stream", "kafka"].includes(name) || hasRole("TIDEGATE_STREAM_DATA"));
  const addressOf = (/** @type {string} */ kind) =>
    `#/outputs/new?${new URLSearchParams({ ...Object.fromEntries(query), kind })}`;
  fill(root,
    pageHeader("New output", { parent: PARENT, description: "Where should the messages go?" }),
    h("div", { class: "outputs-kinds" }, kinds.map(([name, kind]) =>
      h("a", { class: "card", href: addressOf(name) },
        icon(kind.icon), h("strong", null, kind.title), h("span", { class: "muted" }, kind.description)))));
}

/** @param {Page} page */
export async function renderNew(page) {
  const { root, query, signal } = page;
  const kind = query.get("kind") ?? "";
  if (!Object.hasOwn(KINDS, kind)) return renderKinds(page);
  const { title, description } = KINDS[kind];
  const header = pageHeader(`New output: ${title}`, { parent: PARENT, description });
  const requested = { subscription: query.get("subscription"), nonPersistent: query.has("nonPersistent") };
  const subscriptions = [...(requested.subscription ? [requested] : []), ...await getAll(SUBSCRIPTIONS, signal)];
  const topics = new Map(subscriptions.map((item) => [topicPath(item), item]));
  if (topics.size === 0) {
    const create = linkButton("New subscription", "#/subscriptions/new", { kind: "primary", icon: "plus" });
    const text = "An output sends the messages that a subscription selects.";
    return fill(root, header, card({}, emptyState("filter", "Create a subscription first", text, create)));
  }
  const options = [...topics].map(([key, { subscription, nonPersistent }]) =>
    /** @type {[string, string]} */ ([key, nonPersistent ? `${subscription} (in memory)` : subscription]));
  const editor = pushEditor(kind, undefined);
  const element = form({
    submitText: "Create output",
    draftName: `output:${kind}:${requested.subscription}`,
    cancel: PARENT[1],
    update: editor.update,
    submit: async (values) => {
      const { subscription, nonPersistent } = topics.get(values.topic);
      const json = { subscription, nonPersistent, subscriber: values.subscriber, push: editor.read(values) };
      const { id } = await request("POST", OUTPUTS, { json });
      toast("Created the output. It gets the messages that arrive from now on.");
      navigate(path`#/outputs/${id}`);
    },
  },
  card({}, h("div", { class: "fields" },
    field("Name", input("subscriber", "", { required: true, pattern: "[A-Za-z0-9]{1,255}" }),
      "Only letters and digits, such as cloudHook."),
    field("Subscription", select("topic", options, null, { required: true }), "The output sends its messages."))),
  editor.element);
  element.classList.add("narrow");
  fill(root, header, element);
}

/**
 * @param {Page} page
 * @param {string} id
 */
export async function renderEdit({ root, signal }, id) {
  const load = () => get(OUTPUTS + path`/${id}`, {}, signal);
  const { push, subscriber } = await load();
  const back = path`#/outputs/${id}`;
  const editor = pushEditor(kindOf(push), push);
  const element = form({
    submitText: "Save",
    draftName: `output:${id}`,
    original: { opened: push, read: async () => (await load()).push },
    cancel: back,
    update: editor.update,
    submit: async (values) => {
      await request("PUT", OUTPUTS + path`/${id}`, { json: { push: editor.read(values) } });
      toast("Saved the output.");
      navigate(back);
    },
  }, editor.element);
  element.classList.add("narrow");
  const description = "Waiting messages are kept. If you change the host, proxy or CAs, enter the secrets again.";
  fill(root, pageHeader("Edit output", { parent: [subscriber, back], description }), element);
}
