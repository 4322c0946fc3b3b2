// Translates the expression of a rule into the JavaScript that runs.
//
// The engine alone would accept `t = 30` and `10 < t < 20`, and would notice a misspelled name only when it is reached.
// This parser accepts only the part of JavaScript that has no statements and no assignments, resolves every name, and
// adds the checks of expression-runtime.js. The result reads the rule's values from `cells`, starting at `row`.

import { GLOBALS } from "./expression-runtime.js";

const MAX_LENGTH = 2000;
/** Both this parser and the engine's are recursive, and a stack overflow would trap the instance. */
const MAX_DEPTH = 24;

const NAME = /^[\p{L}_$][\p{L}\d_$]*$/u;
const TOKEN = new RegExp(
  String.raw`\s*([\p{L}_$][\p{L}\d_$]*|0[xXbB]\w+|(?:\d[\d_]*\.?\d*|\.\d+)(?:[eE][+-]?\d+)?` +
    String.raw`|"(?:[^"\\\n]|\\.)*"|'(?:[^'\\\n]|\\.)*'` +
    String.raw`|[=!]==?|=>|>>>?|<<|[<>+\-*%]=|\*\*|&&|\|\||\?\?|\?\.(?!\d)|\+\+|--|\S|$)`,
  "uy",
);
const LITERAL = /^(?:\.?\d|["'].|true$|false$|null$|Infinity$)/;
const PATTERN = /\/(?!\*)(?:[^/\\[\n]|\\.|\[(?:[^\]\\\n]|\\.)*\])+\/[gimsu]*/y;
const ARROW = /(?:([\w$]+)|\(([\w$,\s]*)\))\s*=>/y;

/** From the weakest binding to the strongest. */
const LEVELS = ["??", "||", "&&", "|", "&", "== != === !==", "< <= > >=", "<< >> >>>", "+ -", "* / % **"];
const PRECEDENCE = new Map(LEVELS.flatMap((level, index) => level.split(" ").map((operator) => [operator, index])));
const COMPARISONS = new Map(Object.entries({
  "<": "less", ">": "greater", "<=": "!greater", ">=": "!less",
  "==": "equal", "!=": "!equal", "===": "identical", "!==": "!identical",
}));
const PREFIXES = ["!", "-", "+", "~", "typeof"];
/** These pass NaN on, so their operands need no check. */
const ARITHMETIC = ["-", "*", "/", "%", "**"];

const HINTS = new Map(Object.entries({
  "=": "an expression cannot assign; write `==` to compare",
  "=>": "write `>=` to compare",
  "^": "write `**` for a power",
  ",": "write a decimal point in numbers, and `&&` between conditions",
  ";": "write a single expression",
  "`": "join texts with `+`",
  '"': "the text has no closing quote",
  "'": "the text has no closing quote",
  "°": "write the number without its unit",
  and: "write `&&`",
  or: "write `||`",
  not: "write `!`",
  on: "write `true`",
  off: "write `false`",
  true: "write `true`",
  false: "write `false`",
  new: "an expression has no `new` and no clock",
  date: "an expression has no clock",
}));

/**
 * @typedef {object} Term
 * @property {string} code
 * @property {"undefined" | "NaN"} [risk] The worst that it can be. What can be undefined can also be NaN.
 */

/**
 * Returns the code of an expression, or throws a `SyntaxError` for its author.
 * @param {string} text
 * @param {string[]} parameters
 */
export function translate(text, parameters) {
  if (text.length > MAX_LENGTH) throw new SyntaxError(`the expression has more than ${MAX_LENGTH} characters`);
  const invalid = parameters.find((name) => !NAME.test(name) || LITERAL.test(name) || PREFIXES.includes(name));
  if (invalid !== undefined) throw new SyntaxError(`\`${invalid}\` cannot be a name in an expression; rename it`);
  const parser = new Parser(text, parameters);
  const { code } = parser.expression();
  parser.expect("");
  return code;
}

/** @param {Term} term */
function checked({ code, risk }) {
  return risk ? `known(${code})` : code;
}

/**
 * Needs no parentheses, because the operators keep their order and precedence.
 * @param {Term} left
 * @param {string} operator
 * @param {Term} right
 * @returns {Term}
 */
function combine(left, operator, right) {
  if (COMPARISONS.has(operator)) return { code: `${COMPARISONS.get(operator)}(${left.code},${right.code})` };
  if (operator === "??") return { code: `${left.code} ?? ${right.code}`, risk: "undefined" };
  if (ARITHMETIC.includes(operator)) return { code: `${left.code} ${operator} ${right.code}`, risk: "NaN" };
  if (operator !== "+") return { code: `${checked(left)} ${operator} ${checked(right)}` };
  // Checking each partial sum would nest the calls as deeply as the sum is long.
  return { code: `${left.risk === "NaN" ? left.code : checked(left)} + ${checked(right)}`, risk: "NaN" };
}

class Parser {
  /** Empty at the end of the text. */
  token = "";
  start = 0;
  depth = 0;
  /** @type {string[]} The parameters of the enclosing arrow functions. */
  locals = [];

  /**
   * @param {string} text
   * @param {string[]} parameters
   */
  constructor(text, parameters) {
    this.text = text;
    this.parameters = parameters;
    this.next();
  }

  /** Returns the current token, and reads the one after `offset`. */
  next(offset = this.start + this.token.length) {
    const current = this.token;
    TOKEN.lastIndex = offset;
    this.token = TOKEN.exec(this.text)?.[1] ?? "";
    this.start = TOKEN.lastIndex - this.token.length;
    return current;
  }

  /** @param {string} token */
  accept(token) {
    if (this.token !== token) return false;
    this.next();
    return true;
  }

  /** @param {string} token */
  expect(token) {
    if (!this.accept(token)) throw this.unexpected(token && `expected \`${token}\``);
  }

  /** @param {RegExp} pattern Matches text that is not one token. */
  acceptPattern(pattern) {
    pattern.lastIndex = this.start;
    const found = pattern.exec(this.text);
    if (found) this.next(pattern.lastIndex);
    return found;
  }

  /** @param {string} message */
  error(message) {
    const lines = this.text.slice(0, this.start).split("\n");
    return new SyntaxError(`${message} (line ${lines.length}, column ${lines[lines.length - 1].length + 1})`);
  }

  /** @param {string} expectation */
  unexpected(expectation) {
    const problem = this.token === "" ? "the expression ends too early" : `unexpected \`${this.token}\``;
    const hint = HINTS.get(this.token.toLowerCase()) ?? expectation;
    return this.error(hint ? `${problem}; ${hint}` : problem);
  }

  descend() {
    if (++this.depth > MAX_DEPTH) throw this.error(`the expression is nested more than ${MAX_DEPTH} levels deep`);
  }

  /** @returns {Term} */
  expression() {
    const { depth } = this;
    this.descend();
    // Outside a call, `t => 30` is a mistyped comparison.
    const term = (depth > 0 && this.arrowFunction()) || this.conditional();
    this.depth = depth;
    return term;
  }

  arrowFunction() {
    const found = this.acceptPattern(ARROW);
    if (!found) return undefined;
    if (this.token === "{") throw this.error("an expression has no statements; use a rule plugin");
    const names = (found[1] ?? found[2]).match(/[\w$]+/g) ?? [];
    const outer = this.locals;
    this.locals = [...outer, ...names];
    const body = checked(this.expression());
    this.locals = outer;
    return /** @type {Term} */ ({ code: `(${names.map((name) => `_${name}`)})=>${body}`, risk: "undefined" });
  }

  /** @returns {Term} */
  conditional() {
    const test = this.binary(0);
    if (!this.accept("?")) return test;
    const ifTrue = checked(this.expression());
    this.expect(":");
    return { code: `${checked(test)} ? ${ifTrue} : ${checked(this.expression())}` };
  }

  /**
   * @param {number} minPrecedence
   * @returns {Term}
   */
  binary(minPrecedence) {
    let term = this.unary();
    for (;;) {
      const precedence = PRECEDENCE.get(this.token) ?? -1;
      if (precedence < minPrecedence) return term;
      const operator = this.next();
      // The engine parses a chain of these recursively.
      if (operator === "**") this.descend();
      term = combine(term, operator, this.binary(precedence + 1));
      if (COMPARISONS.has(operator) && PRECEDENCE.get(this.token) === precedence) {
        throw this.error("comparisons cannot be chained; write `10 < t && t < 20`");
      }
    }
  }

  /** @returns {Term} */
  unary() {
    if (!PREFIXES.includes(this.token)) return this.postfix();
    const operator = this.next();
    this.descend();
    const code = `${operator} ${checked(this.unary())}`;
    this.depth--;
    return { code, risk: operator === "!" ? undefined : "NaN" };
  }

  postfix() {
    let term = this.primary();
    for (;;) {
      let suffix;
      if (this.accept("(")) suffix = `(${this.list(")", () => this.expression().code)})`;
      else if (this.accept("[")) suffix = `[${this.enclosed("]").code}]`;
      else if (this.token === "." || this.token === "?.") suffix = ` ${this.next()}${this.property(term.code)}`;
      else return term;
      term = { code: term.code + suffix, risk: "undefined" };
    }
  }

  /** @param {string} owner The code before the dot. */
  property(owner) {
    if (this.token === "[") return "";
    if (!NAME.test(this.token)) throw this.unexpected("expected a name");
    const global = GLOBALS.get(owner);
    if (global && !(this.token in global)) throw this.error(`an expression cannot use \`${owner}.${this.token}\``);
    return this.next();
  }

  /** @returns {Term} */
  primary() {
    if (LITERAL.test(this.token)) return { code: this.next() };
    if (NAME.test(this.token)) return this.name();
    if (this.accept("(")) {
      const { code, risk } = this.enclosed(")");
      return { code: `(${code})`, risk };
    }
    if (this.accept("[")) return { code: `[${this.list("]", () => checked(this.expression()))}]` };
    if (this.accept("{")) return { code: `({${this.list("}", () => this.field())}})` };
    const pattern = this.acceptPattern(PATTERN);
    if (pattern) return { code: `(${pattern[0]})` };
    throw this.unexpected("expected a value");
  }

  /** @returns {Term} */
  name() {
    const name = this.token;
    if (this.locals.includes(name)) return { code: `_${this.next()}` };
    if (this.parameters.includes(name)) return { code: `cells[row+${this.parameters.indexOf(this.next())}]` };
    if (GLOBALS.has(name)) return { code: this.next(), risk: "undefined" };
    throw this.error(`unknown name \`${name}\`; ${suggest(name, this.parameters)}`);
  }

  field() {
    if (!NAME.test(this.token) && !LITERAL.test(this.token)) throw this.unexpected("expected the name of a field");
    const key = this.next();
    if (this.token === "}") throw this.error(`write \`${key}\` without braces`);
    this.expect(":");
    return `${key}:${this.expression().code}`;
  }

  /** @param {string} closing */
  enclosed(closing) {
    const term = this.expression();
    this.expect(closing);
    return term;
  }

  /**
   * @param {string} closing
   * @param {() => string} readItem
   */
  list(closing, readItem) {
    const items = [];
    while (this.token !== closing) {
      items.push(readItem());
      if (!this.accept(",")) break;
    }
    this.expect(closing);
    return items.join();
  }
}

/**
 * @param {string} name
 * @param {string[]} parameters
 */
function suggest(name, parameters) {
  const word = name.toLowerCase();
  const similar = [...parameters, ...GLOBALS.keys()].find((known) => known.toLowerCase() === word);
  if (similar !== undefined) return `did you mean \`${similar}\`?`;
  if (Object.hasOwn(Math, name)) return `did you mean \`Math.${name}\`?`;
  const known = parameters.length > 0 ? `use ${parameters.map((other) => `\`${other}\``).join(", ")}, ` : "";
  return HINTS.get(word) ?? `${known}add it to \`values\`, or put text in quotes`;
}
