// The `expressions` export: checks the expressions of rules, and evaluates them for many rows at once.

import { translate } from "./expression-parser.js";
import { CHECKS, harden } from "./expression-runtime.js";
import { quote } from "./results.js";

/**
 * @typedef {[kinds: Uint8Array, numbers: Uint8Array, texts: string[]]} Cells
 * @typedef {ArrayLike<number | boolean | string>} Values
 * @typedef {(cells: Values, row: number) => unknown} Compiled
 */

/** The kinds of cells. That of a number is 0. */
const ON_OFF = 1;
const TEXT = 2;
const FAULT = 3;

const MAX_TEXT_LENGTH = 255;
/** Half of the memory that an instance has on a small device. */
const MAX_CACHE_BYTES = 4 << 20;

/** @type {Map<string, Compiled>} By parameters and expression, oldest first. */
const cache = new Map();
let cacheBytes = 0;

/** @type {(code: string) => Compiled} Compiles in a scope that has only `CHECKS` and the globals. */
const compileCode = new Function(...Object.keys(CHECKS), '"use strict"; return (code) => eval(code);')(
  ...Object.values(CHECKS));

export const expressions = {
  /**
   * @param {string} expression
   * @param {string} parameters
   */
  check(expression, parameters) {
    harden();
    try {
      compiled(expression, parameters);
    } catch (error) {
      throw messageOf(error);
    }
  },

  /**
   * @param {[expression: string, parameters: string, rows: number][]} jobs
   * @param {Cells} cells
   * @returns {Cells}
   */
  evaluate(jobs, cells) {
    harden();
    const values = toValues(cells);
    let rowCount = 0;
    for (let i = 0; i < jobs.length; i++) rowCount += jobs[i][2];
    const results = new Results(rowCount);
    let offset = 0;
    for (let i = 0; i < jobs.length; i++) {
      const { 0: expression, 1: parameters, 2: rows } = jobs[i];
      const width = namesOf(parameters).length;
      results.addRows(compiledOrFailing(expression, parameters), values, offset, width, rows);
      offset += width * rows;
    }
    return [results.kinds, new Uint8Array(results.numbers.buffer), [...results.texts.keys()]];
  },
};

/** @param {string} parameters */
function namesOf(parameters) {
  return parameters === "" ? [] : parameters.split(",");
}

/**
 * @param {string} expression
 * @param {string} parameters
 */
function compiled(expression, parameters) {
  const key = `${parameters}\n${expression}`;
  const cached = cache.get(key);
  if (cached !== undefined) return cached;
  const result = compileCode(`(cells,row)=>${translate(expression, namesOf(parameters))}`);
  cache.set(key, result);
  cacheBytes += estimateBytes(key);
  for (const oldest of cache.keys()) {
    if (cacheBytes <= MAX_CACHE_BYTES) break;
    cache.delete(oldest);
    cacheBytes -= estimateBytes(oldest);
  }
  return result;
}

/** @param {string} key */
function estimateBytes(key) {
  // Each function has its own code, and a Unicode class in a pattern is a table of ranges.
  return 400 * key.split("=>").length + 8000 * (key.split(/\\p/i).length - 1) + 12 * key.length;
}

/**
 * @param {string} expression
 * @param {string} parameters
 * @returns {Compiled}
 */
function compiledOrFailing(expression, parameters) {
  try {
    return compiled(expression, parameters);
  } catch (error) {
    return () => {
      throw error;
    };
  }
}

/**
 * @param {Cells} cells
 * @returns {Values}
 */
function toValues({ 0: kinds, 1: bytes, 2: texts }) {
  const numbers = new Float64Array(bytes.buffer, bytes.byteOffset, kinds.length);
  if (texts.length === 0 && !kinds.includes(ON_OFF)) return numbers;
  const values = [];
  for (let i = 0; i < kinds.length; i++) {
    const kind = kinds[i];
    if (kind === ON_OFF) values[i] = numbers[i] === 1;
    else values[i] = kind === TEXT ? texts[numbers[i]] : numbers[i];
  }
  return values;
}

/**
 * Leaves out the engine's position, which is one in the translated code.
 * @param {unknown} error
 */
function messageOf(error) {
  return (error instanceof Error ? error.message : "out of memory").slice(0, 500).toWellFormed();
}

class Results {
  /** @type {Map<string, number>} The index of each text. */
  texts = new Map();
  length = 0;

  /** @param {number} capacity */
  constructor(capacity) {
    this.kinds = new Uint8Array(capacity);
    this.numbers = new Float64Array(capacity);
  }

  /**
   * @param {Compiled} evaluate
   * @param {Values} values
   * @param {number} offset Where the first row starts in `values`.
   * @param {number} width
   * @param {number} rows
   */
  addRows(evaluate, values, offset, width, rows) {
    const { kinds, numbers } = this;
    const end = this.length + rows;
    for (let i = this.length; i < end; i++, offset += width) {
      try {
        const result = evaluate(values, offset);
        if (result === true || result === false) {
          kinds[i] = ON_OFF;
          if (result) numbers[i] = 1;
        } else if (Number.isFinite(result)) {
          numbers[i] = /** @type {number} */ (result);
        } else {
          this.#setText(i, TEXT, checkText(result));
        }
      } catch (error) {
        this.#setText(i, FAULT, messageOf(error));
      }
    }
    this.length = end;
  }

  /**
   * @param {number} row
   * @param {number} kind
   * @param {string} text
   */
  #setText(row, kind, text) {
    const index = this.texts.get(text) ?? this.texts.size;
    this.texts.set(text, index);
    this.kinds[row] = kind;
    this.numbers[row] = index;
  }
}

/** @param {unknown} result */
function checkText(result) {
  if (typeof result !== "string") throw new TypeError(`the result is ${quote(result)}, not a number, on/off or text`);
  if (result.length > MAX_TEXT_LENGTH) throw new TypeError(`the result has more than ${MAX_TEXT_LENGTH} characters`);
  return result.toWellFormed();
}
