// Loads and configures the script of a decoder, driver, processor or rule.
//
// The engine cannot load an ES module at run time, so the script becomes the body of a function. Its `export` keywords
// are replaced with spaces, which keeps the positions in error messages correct.

import { Buffer } from "./buffer.js";
import { Base64, TextDecoder, TextEncoder } from "./encoding.js";
import { describe, frozen, setClock, uncompiled } from "./runner.js";

/** An export at the start of a line or, in minified code, directly after a statement. */
const EXPORT = new RegExp(
  String.raw`(^|[;}])([ \t]*)export(?:` +
    String.raw`(\s+(?:async\s+)?function[\s*]+|\s+(?:const|let|var|class)\s+)([\w$]+)(\s*=\s*async\b)?` +
    String.raw`|\s*\{([^{}]*)\})`,
  "gm",
);

/** @param {string} text */
function blank(text) {
  return text.replace(/[^\n]/g, " ");
}

/**
 * Removes the exports from a script.
 *
 * It also removes `async` from exported functions, because the engine never runs the callbacks of promises. Nothing in
 * the sandbox is asynchronous, so such a function has no need for `await`.
 *
 * @param {string} script
 * @returns {{body: string, exports: Map<string, string>}} `exports` maps exported names to local ones.
 */
export function stripExports(script) {
  const exports = new Map();
  if (!script.includes("export")) return { body: script, exports };
  const body = script.replace(EXPORT, (found, before, indent, keyword, name, asyncValue = "", list) => {
    if (list === undefined) {
      exports.set(name, name);
      return `${before}${indent}      ${keyword.replace("async", blank)}${name}${asyncValue.replace("async", blank)}`;
    }
    for (const [, local, exported] of list.matchAll(/([\w$]+)(?:\s+as\s+([\w$]+))?/g)) {
      exports.set(exported ?? local, local);
    }
    return before + blank(found.slice(before.length));
  });
  return { body, exports };
}

/**
 * Compiles a script into a function that runs the script's top level and returns the expression `result`.
 * @param {string} body
 * @param {string} result
 * @param {boolean} strict
 * @returns {() => any}
 */
export function compile(body, result, strict) {
  Object.assign(globalThis, { Base64, Buffer, TextDecoder, TextEncoder });
  // `describe` expects the script to start on line 3.
  return (0, eval)(`(function () {${strict ? '"use strict";' : ""}\n\n${body}\n;return ${result};\n})`);
}

/**
 * Explains an exception from compiling a script or running its top level.
 * @param {unknown} error
 * @param {string} script
 */
export function loadError(error, script) {
  let text = uncompiled(error, script, true);
  if (error instanceof SyntaxError && /\bawait\b/.test(script)) {
    text += "; `await` is not supported: remove it and `async`, as nothing in a plugin is asynchronous";
  }
  return text.toWellFormed();
}

/**
 * Runs the top level of a script, and returns its exports.
 * @param {string} script
 * @param {string} main The function that it must export.
 * @param {string} hint What the script should look like.
 * @param {string[]} [optional] Other functions that it can export, besides `configure`.
 * @returns {Record<string, any>}
 */
export function loadModule(script, main, hint, optional = ["onInterval"]) {
  const { body, exports } = stripExports(script);
  if (!exports.has(main)) throw `the script does not export ${main}; ${hint}`;
  // A comment can look like an export, so a name may be undeclared.
  const fields = [...exports].map(([name, local]) => `"${name}": typeof ${local} === "undefined" ? void 0 : ${local}`);
  let exported;
  setClock(undefined);
  try {
    exported = compile(body, `{${fields.join(", ")}}`, true)();
  } catch (error) {
    throw loadError(error, script);
  }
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
