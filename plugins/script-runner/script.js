// Loads and configures a script of any kind.
//
// The engine cannot load an ES module at run time, so the script becomes the body of a function. The gateway has
// replaced its `import` and `export` keywords with spaces, which keeps the positions in error messages correct.

import { installGlobals } from "./globals.js";
import { describe, framesOf, frozen, setClock } from "./runner.js";
import { importValue } from "./tidegate-module.js";

/**
 * @typedef {object} Script
 * @property {string} body
 * @property {[exported: string, variable: string][]} exports
 * @property {[imported: string, variable: string][]} imports
 */

const IMPORT = /^[ \t]*import\b|\brequire\b|^[ \t]*export\b.*\bfrom\b/;

/**
 * @param {Script} script
 * @param {string} name
 */
export function hasExport(script, name) {
  return script.exports.some(([exported]) => exported === name);
}

/**
 * Compiles the text between `before` and `after` as the body of a function, and returns that function.
 * @param {Script} script
 * @param {string} before Must be on one line.
 * @param {string} after
 * @param {Record<string, unknown>} [variables] What the script sees besides its imports.
 * @returns {() => any}
 */
export function compile(script, before, after, variables = {}) {
  installGlobals();
  const imported = script.imports.map(([name, variable]) => [variable, importValue(name)]);
  const scope = { ...variables, ...Object.fromEntries(imported) };
  // `describe` expects the script to start on line 3.
  const text = `(function (${Object.keys(scope)}) { return function () {${before}\n\n${script.body}\n${after}\n}})`;
  return (0, eval)(text)(...Object.values(scope));
}

/**
 * Explains an exception from compiling a script or running its top level.
 * @param {unknown} error
 * @param {Script} script
 * @param {string} [hint] What to add to a syntax error.
 */
export function loadError(error, { body }, hint) {
  if (typeof error === "string" && error.startsWith('"tidegate"')) return error;
  const lines = body.trimEnd().split("\n");
  const line = framesOf(error)[0]?.line ?? 0;
  if (IMPORT.test(lines[line - 1] ?? "")) {
    return `${describe(error)}; only "tidegate" can be imported, so bundle other modules into the script`.toWellFormed();
  }
  let text = describe(error);
  if (error instanceof SyntaxError) {
    const end = `line ${lines.length}, column ${lines[lines.length - 1].length + 1}`;
    if (line > lines.length) text = `SyntaxError: the script ends too early (${end})`;
    if (hint !== undefined) text += `; ${hint}`;
    if (/\bawait\b/.test(body)) {
      text += "; `await` is not supported: remove it and `async`, as nothing in a plugin is asynchronous";
    }
  }
  return text.toWellFormed();
}

/**
 * Runs the top level of a script, and returns its exports.
 * @param {Script} script
 * @param {Record<string, unknown>} [variables] See `compile`.
 * @returns {Record<string, any>}
 */
export function runModule(script, variables) {
  // The gateway does not parse declarations, so a name may be undeclared.
  const fields = script.exports.map(
    ([name, variable]) => `${JSON.stringify(name)}: typeof ${variable} === "undefined" ? void 0 : ${variable}`,
  );
  setClock(undefined);
  try {
    return compile(script, '"use strict";', `;return {${fields.join(", ")}};`, variables)();
  } catch (error) {
    throw loadError(error, script);
  }
}

/**
 * Like `runModule`, and checks the functions.
 * @param {Script} script
 * @param {string} main The function that it must export.
 * @param {string} hint What the script should look like.
 * @param {string[]} [optional] Other functions that it can export, besides `configure`.
 * @returns {Record<string, any>}
 */
export function loadModule(script, main, hint, optional = ["onInterval"]) {
  if (!hasExport(script, main)) throw `the script does not export ${main}; ${hint}`;
  const exported = runModule(script);
  for (const name of [main, ...optional, "configure"]) {
    const value = exported[name];
    if (value === undefined && name !== main) continue;
    if (typeof value !== "function") throw `${name} must be a function; ${hint}`;
    if (value.constructor !== Function) throw `${name} must be an ordinary function; remove \`async\` or \`*\``;
  }
  return exported;
}

/**
 * Returns exports that can be constants, or functions of the settings.
 * @param {Record<string, any>} script
 * @param {string[]} names
 * @param {unknown} settings
 */
export function resolveExports(script, names, settings) {
  const resolve = (/** @type {unknown} */ value) => (typeof value === "function" ? value(settings) : value);
  return Object.fromEntries(names.map((name) => [name, resolve(script[name])]));
}

/**
 * Parses the settings, and lets the script check them.
 * @param {string} text
 * @param {((settings: any) => void) | undefined} configure
 */
export function parseSettings(text, configure) {
  setClock(undefined);
  try {
    const settings = frozen(JSON.parse(text));
    configure?.(settings);
    return settings;
  } catch (error) {
    const isPlain = error instanceof Error && error.constructor === Error;
    throw String(isPlain ? error.message : typeof error === "string" ? error : describe(error)).toWellFormed();
  }
}
