// Splits JavaScript or JSON into coloured tokens. It only colours, so it need not parse every program correctly.

/** @typedef {[kind: string, text: string]} Token */

const KEYWORDS =
  "async|await|break|case|catch|class|const|continue|default|delete|do|else|export|finally|for|function|if|import|in|" +
  "instanceof|let|new|of|return|switch|this|throw|try|typeof|var|void|while";

/** @type {[kind: string, pattern: RegExp][]} */
const RULES = [
  ["comment", /\/\/.*|\/\*[^]*?(?:\*\/|$)/],
  ["string", /"(?:[^"\\\n]|\\.)*"?|'(?:[^'\\\n]|\\.)*'?|`(?:[^`\\]|\\[^])*`?/],
  // A slash starts a regular expression only where no value precedes it.
  ["string", /\/(?<=[(,=:[!&|?] ?\/)(?:[^/\\\n]|\\.)+\/\w*/],
  ["number", /\d[\w.]*|(?:true|false|null|undefined|NaN)\b/],
  ["keyword", new RegExp(`(?<!\\.)(?:${KEYWORDS})\\b`)],
  ["call", /[\w$]+(?=\()/],
  ["", /[\w$]+|[ \t]+|[^]/],
];
const TOKEN = new RegExp(RULES.map(([, pattern]) => `(${pattern.source})`).join("|"), "g");

/** Longer texts are not coloured, so that typing stays quick. */
const MAX_CHARS = 64_000;

/**
 * Returns the tokens of each line.
 * @param {string} text
 * @returns {Token[][]}
 */
export function highlight(text) {
  if (text.length > MAX_CHARS) return text.split("\n").map((line) => [["", line]]);
  /** @type {Token[][]} */
  const lines = [[]];
  for (const [token, ...groups] of text.matchAll(TOKEN)) {
    const [kind] = RULES[groups.findIndex(Boolean)];
    token.split("\n").forEach((part, index) => {
      if (index > 0) lines.push([]);
      if (part) lines[lines.length - 1].push([kind, part]);
    });
  }
  return lines;
}
