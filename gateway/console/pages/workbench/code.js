// The card in which the user chooses a plugin, and edits its script and settings.

import { request } from "../../lib/api.js";
import { fill, h } from "../../lib/dom.js";
import { field, input, select } from "../../lib/form.js";
import { capitalize } from "../../lib/format.js";
import { choicesOf, exampleSettings, fetchPluginFile } from "../../lib/plugins.js";
import { PLUGINS, getAll, unusedName } from "../../lib/resources.js";
import { hasRole } from "../../lib/session.js";
import { button, card, notice, showError } from "../../lib/ui.js";
import { createEditor } from "./editor.js";
import { formatSettings, parseSettings, settingsEditor } from "./settings.js";
import { starter } from "./starters.js";

/** @import { PluginUse } from "../../lib/plugins.js" */
/** @import { Target } from "./targets.js" */

/**
 * @typedef {object} Code One choice of plugin, with the user's edits.
 * @property {string} plugin For a new script, the name under which it will be uploaded.
 * @property {number} [version] Absent for a built-in plugin and a new script.
 * @property {string} settings JSON text, which may be unfinished.
 * @property {string} [script]
 * @property {string} [uploaded] The script of `version`.
 *
 * @typedef {object} Draft
 * @property {string} choice A plugin's name, or `+` and the kind of a new script.
 * @property {Record<string, Code>} codes By choice, so that looking at another plugin loses no edits.
 * @property {import("./targets.js").InputFields} fields
 * @property {any[]} pasted
 *
 * @typedef {{reason: string, line?: number, column?: number}} Problem
 */

/**
 * @param {PluginUse} use
 * @param {any[]} plugins
 * @param {AbortSignal} signal
 * @returns {Promise<Code>}
 */
export async function loadCode({ plugin, version, settings }, plugins, signal) {
  const code = { plugin, version, settings: formatSettings(settings) };
  if (versionsOf(plugin, plugins).find((row) => row.version === version)?.language !== "javascript") return code;
  const text = await (await fetchPluginFile(plugin, version ?? "", signal)).text();
  // A text area would change the line ends, which must not count as an edit.
  const script = text.replace(/\r\n?/g, "\n");
  return { ...code, script, uploaded: script };
}

/**
 * @param {string} name
 * @param {any[]} plugins
 * @returns {any[]}
 */
export function versionsOf(name, plugins) {
  return plugins.find((plugin) => plugin.name === name)?.versions ?? [];
}

/** @param {Code} code */
export function needsUpload({ script, uploaded }) {
  return script !== uploaded;
}

/**
 * Uploads the script if it has changed, and returns what to deploy. `code` then has the new version, so that a second
 * attempt to deploy does not upload it again.
 * @param {Code} code
 * @param {string} world
 * @returns {Promise<PluginUse>}
 */
export async function saveCode(code, world) {
  const [{ plugin, script }, settings] = [code, parseSettings(code.settings)];
  if (needsUpload(code)) {
    // Somebody may have taken the name since the page was opened.
    if (!code.version && (await getAll(PLUGINS)).some(({ name }) => name === plugin)) {
      throw new Error(`There is already a plugin named ${plugin}. Choose another name for the script.`);
    }
    const options = { query: { name: plugin, world }, body: script, headers: { "Content-Type": "text/javascript" } };
    code.version = (await request("POST", PLUGINS, options)).version;
    code.uploaded = script;
  }
  return { plugin, version: code.version, settings };
}

/**
 * @param {object} options
 * @param {Target} options.target
 * @param {Draft} options.draft
 * @param {any[]} options.plugins
 * @param {AbortSignal} options.signal
 * @param {import("../../lib/dom.js").Child} options.extraField Goes beside the choice of plugin.
 * @param {() => any} options.newestMessage
 * @param {() => void} options.onEdit
 */
export function createCodeCard({ target, draft, plugins, signal, extraField, newestMessage, onEdit }) {
  const { world } = target;
  const canWrite = hasRole("TIDEGATE_PLUGIN_ADMIN");
  const [body, problemList] = [h("div", { class: "stack" }), h("div", { class: "workbench-problems", role: "status" })];
  /** @type {ReturnType<typeof createEditor> | undefined} */
  let editor;

  /** @type {[string, string][]} */
  const options = choicesOf(plugins, [world], draft.choice)
    .map(({ name, builtIn }) => [name, builtIn ? `${name} (built in)` : name]);
  if (canWrite) options.push([`+${world}`, `Write a JavaScript ${world}`]);
  if (canWrite && world === "decoder") options.push(["+codec", "Paste a LoRaWAN codec"]);
  const choice = select("choice", options, draft.choice, { onchange: () => choose(choice.value).catch(showError) });

  /**
   * @param {string} name
   * @param {any} message The sample that a new script or example starts from.
   * @returns {Promise<Code>}
   */
  async function initialCode(name, message = newestMessage()) {
    if (name.startsWith("+")) {
      const plugin = unusedName(target.scriptName || world, plugins);
      return { plugin, settings: "{}", script: starter(name.slice(1), message) };
    }
    const version = versionsOf(name, plugins).at(-1)?.version;
    const settings = version ? {} : exampleSettings(name, message, draft.fields.filter) ?? {};
    const use = name === target.initial?.plugin ? target.initial : { plugin: name, version, settings };
    return loadCode(use, plugins, signal);
  }

  /**
   * @param {string} name
   * @param {any} [message]
   */
  async function choose(name, message) {
    choice.value = name;
    try {
      draft.codes[name] = Object.hasOwn(draft.codes, name) ? draft.codes[name] : await initialCode(name, message);
      if (choice.value !== name) return;
      draft.choice = name;
    } catch (error) {
      choice.value = draft.choice;
      throw error;
    }
    show();
    onEdit();
  }

  function show() {
    const code = draft.codes[draft.choice];
    const edit = (/** @type {Partial<Code>} */ change) => {
      Object.assign(code, change);
      onEdit();
    };
    const isNew = draft.choice.startsWith("+");
    const nameInput = input("plugin", code.plugin, {
      oninput: () => edit({ plugin: nameInput.value, version: undefined, uploaded: undefined }),
    });
    editor = code.script === undefined ? undefined
      : createEditor("Script", code.script, !canWrite, (script) => edit({ script }));
    choice.value = draft.choice;
    fill(problemList);
    fill(body,
      h("div", { class: "fields" },
        target.apply && field("Plugin", choice), extraField, isNew && field("Name of the script", nameInput)),
      editor?.element,
      !editor && code.version && h("p", { class: "muted" },
        `Version ${code.version} is a WebAssembly component, so only its settings can be edited.`),
      problemList,
      settingsEditor(isNew || code.version ? undefined : code.plugin, code.settings, (settings) => edit({ settings })));
  }

  /** @param {string} topic */
  function ignore(topic) {
    const code = draft.codes[draft.choice];
    const settings = parseSettings(code.settings);
    // The `json` decoder names a plain payload in this way.
    const level = topic.split("/").filter((level) => level && level !== "state").at(-1) ?? "state";
    settings.exclude = [...new Set(settings.exclude).add(level.replace(/[\s\p{Cc}.,*[\]()@$"\\]/gu, "_"))];
    code.settings = formatSettings(settings);
    show();
    onEdit();
  }

  return {
    element: card({ title: capitalize(world) }, body),
    show,
    /** Starts a draft that has no code yet. */
    async initialize() {
      if (!options.some(([name]) => name === draft.choice)) draft.choice = options[0][0];
      if (!Object.hasOwn(draft.codes, draft.choice)) draft.codes[draft.choice] = await initialCode(draft.choice);
      show();
    },
    /**
     * The ways out if the `json` decoder cannot read a payload.
     * @param {any} message
     * @param {Problem} fault
     */
    remedies(message, { reason }) {
      if (draft.choice !== "json" || !target.apply || !/neither JSON|not UTF-8/.test(reason)) return null;
      const write = () => choose("+decoder", message).then(() => editor?.element.querySelector("textarea")?.focus());
      // With `root`, `exclude` does not apply to topics.
      const canIgnore = reason.includes("`exclude`") && !/"root"\s*:/.test(draft.codes.json.settings);
      return [
        button("Write a JavaScript decoder", write, { small: true }),
        canIgnore && button("Ignore this topic", () => ignore(message.topic), { small: true }),
      ];
    },
    /** @param {Problem[]} problems */
    showProblems(problems) {
      editor?.mark(problems.map(({ line, column }) => ({ line, column })));
      fill(problemList, problems.map((problem) => {
        const element = notice("bad", problem.reason);
        const reveal = () => editor?.reveal(problem);
        if (problem.line) element.append(button(`Line ${problem.line}`, reveal, { small: true }));
        return element;
      }));
    },
  };
}
