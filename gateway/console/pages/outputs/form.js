// The forms that create and edit an output.

import { path, request, requestExactly } from "../../lib/api.js";
import { DATA_KINDS } from "../../lib/devices.js";
import { fill, h } from "../../lib/dom.js";
import { checkbox, field, folded, form, input, select, textArea, urlInput } from "../../lib/form.js";
import { icon } from "../../lib/icons.js";
import { navigate } from "../../lib/page.js";
import { pluginList, updateSelector } from "../../lib/plugin-list.js";
import { OUTPUTS, PLUGINS, getAll } from "../../lib/resources.js";
import { hasRole } from "../../lib/session.js";
import { card, pageHeader, toast } from "../../lib/ui.js";
import { FIELDS, KINDS, OWN_QUEUE_FIELDS, kindOf, valueOf } from "./kinds.js";

/** @import { Page } from "../../lib/page.js" */
/** @import { Field } from "./kinds.js" */

/** @type {[string, string]} */
const PARENT = ["Outputs", "#/outputs"];

/**
 * @param {Field} spec
 * @param {any} value
 * @param {boolean} required
 */
function createControl({ name, type, example }, value, required) {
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
  if (type === "url") return urlInput(name, value, attributes);
  return input(name, type === "list" ? value?.join(", ") : value, attributes);
}

/**
 * @param {Field} spec
 * @param {string} text
 */
function parseValue({ name, type, scale }, text) {
  if (text === "") return undefined;
  if (Array.isArray(type)) return JSON.parse(text);
  if (type === "number") return scale ? Math.round(Number(text) * scale) : Number(text);
  if (type === "list") return text.split(",").map((item) => item.trim());
  if (name !== "headers") return name === "uri" ? text.trim() : text;
  return Object.fromEntries(text.split("\n").filter((line) => line.trim()).map((line, index) => {
    const [, header, value] = /^([^:]+):(.*)$/.exec(line) ?? [];
    if (!header) throw new Error(`Header ${index + 1} must have the form "Name: value".`);
    return [header.trim(), value.trim()];
  }));
}

/**
 * @param {Field} spec
 * @param {any} object
 */
function createField(spec, object, required = false) {
  const control = createControl(spec, valueOf(spec, object), required);
  const hint = control.value.includes("***") ? "Leave it unchanged to keep the stored secret." : spec.hint;
  const element = field(spec.label, control, hint);
  element.classList.toggle("outputs-wide", spec.name === "uri" || control.tagName === "TEXTAREA");
  return { spec, element };
}

/** @param {ReturnType<typeof createField>[]} fields */
function grid(fields) {
  return h("div", { class: "fields outputs-fields" }, fields.map(({ element }) => element));
}

/**
 * @param {ReturnType<typeof createField>[]} fields
 * @param {Record<string, string>} values
 */
function hideUnneeded(fields, values) {
  for (const { spec: { needs }, element } of fields) {
    element.hidden = typeof needs === "function" ? !needs(values) : needs !== undefined && values[needs] === "";
  }
}

/**
 * The controls for what an output with its own queue selects, and for that queue.
 * @param {any} current
 * @param {AbortSignal} signal
 */
async function ownQueueEditor(current, signal) {
  const plugins = await getAll(PLUGINS, signal);
  const filters = pluginList("filter", current.filters ?? [], plugins);
  const transforms = pluginList("transform", current.transforms ?? [], plugins);
  const parts = Object.fromEntries(Object.entries(OWN_QUEUE_FIELDS).map(([part, specs]) =>
    [part, specs.map((spec) => createField(spec, current))]));
  const fields = Object.values(parts).flat();
  const steps = folded("Filters and transforms", filters.element, transforms.element, grid(parts.plugins));
  return {
    element: card({ title: "What to send" },
      h("fieldset", null, h("legend", null, "Data"),
        Object.entries(DATA_KINDS).map(([api, label]) => checkbox(`api:${api}`, label, current.apis.includes(api)))),
      grid(parts.selection),
      steps,
      folded("Queue", h("p", { class: "muted" }, "Messages wait on disk. Allow for the longest outage."),
        grid(parts.queue))),
    /** @param {Record<string, string>} values */
    update(values) {
      hideUnneeded(fields, values);
      filters.sync();
      transforms.sync();
      if (steps.querySelector("li")) steps.open = true;
    },
    /**
     * Leaves out unchanged fields, so that a default stays a default. `null` resets a field.
     * @param {Record<string, string>} values
     */
    read(values) {
      const apis = Object.keys(DATA_KINDS).filter((api) => values[`api:${api}`]);
      if (apis.length === 0) throw new Error("Choose at least one kind of data.");
      const changes = fields.flatMap(({ spec, element }) => {
        const value = parseValue(spec, element.hidden ? "" : values[spec.name]);
        return value === current[spec.name] ? [] : [[spec.name, value ?? null]];
      });
      return { ...Object.fromEntries(changes), apis, filters: filters.read(), transforms: transforms.read() };
    },
  };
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
    const spec = /** @type {Field} */ (FIELDS.find(({ name }) => name === entry.replace("!", "")));
    return createField({ ...spec, ...kind.fields?.[spec.name] }, initial, entry.endsWith("!"));
  });

  return {
    element: card({ title: "Destination" },
      grid(fields.slice(0, main.length)), folded("More settings", grid(fields.slice(main.length)))),
    update: (/** @type {Record<string, string>} */ values) => hideUnneeded(fields, values),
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
  const kinds = Object.entries(KINDS).filter(([, { role }]) => !role || hasRole(role));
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
  const { title, description, apis = ["measurements"] } = KINDS[kind];
  const header = pageHeader(`New output: ${title}`, { parent: PARENT, description });
  const requested = { subscription: query.get("subscription"), nonPersistent: query.has("nonPersistent") };
  const queue = requested.subscription ? undefined : await ownQueueEditor({ apis }, signal);
  const editor = pushEditor(kind, undefined);
  const element = form({
    submitText: "Create output",
    draftName: `output:${kind}:${requested.subscription}`,
    cancel: PARENT[1],
    update(values) {
      editor.update(values);
      queue?.update(values);
    },
    submit: async (values) => {
      const json = { ...(queue?.read(values) ?? requested), subscriber: values.subscriber, push: editor.read(values) };
      const { id } = await request("POST", OUTPUTS, { json });
      toast("Created the output. It gets the messages that arrive from now on.");
      navigate(path`#/outputs/${id}`);
    },
  },
  card({}, h("div", { class: "fields" },
    field("Name", input("subscriber", "", { required: true, pattern: "[A-Za-z0-9]{1,255}" }),
      "Only letters and digits, such as cloudHook."),
    !queue && field("Subscription", input("", requested.subscription, { readonly: true, name: null }),
      "The output sends its messages."))),
  editor.element,
  queue?.element);
  element.classList.add("narrow");
  fill(root, header, element);
}

/** @param {any} output */
function shownSettings(output) {
  const { push, apis, filters, transforms } = output;
  return [push, apis, filters, transforms, Object.values(OWN_QUEUE_FIELDS).flat().map((spec) => valueOf(spec, output))];
}

/**
 * @param {Page} page
 * @param {string} id
 */
export async function renderEdit({ root, signal }, id) {
  const load = () => requestExactly("GET", OUTPUTS + path`/${id}`, { signal });
  const output = await load();
  const { push, subscriber } = output;
  const queue = output.ownsQueue ? await ownQueueEditor(output, signal) : undefined;
  const back = path`#/outputs/${id}`;
  const editor = pushEditor(kindOf(push), push);
  const element = form({
    submitText: "Save",
    draftName: `output:${id}`,
    original: { opened: shownSettings(output), read: async () => shownSettings(await load()) },
    cancel: back,
    update(values) {
      editor.update(values);
      queue?.update(values);
    },
    submit: async (values) => {
      await updateSelector(OUTPUTS + path`/${id}`, { ...queue?.read(values), push: editor.read(values) });
      toast("Saved the output.");
      navigate(back);
    },
  }, editor.element, queue?.element);
  element.classList.add("narrow");
  const description = "Waiting messages are kept. If you change the host, proxy or CAs, enter the secrets again.";
  fill(root, pageHeader("Edit output", { parent: [subscriber, back], description }), element);
}
