// The setting `units` of the decoder json as one line of text, such as "temp=°C, power=W".

export const UNITS_HINT = "For numbers that come without a unit, such as temp=°C, power=W.";

/** @param {unknown} units */
export function formatUnits(units) {
  return Object.entries(units ?? {}).map(([name, unit]) => `${name}=${unit}`).join(", ");
}

/**
 * @param {string} text
 * @returns {{units?: Record<string, string>, error?: string}} The pairs that are complete, and what is wrong with another.
 */
export function parseUnits(text) {
  const pairs = [];
  let error;
  for (const entry of text.split(",").map((part) => part.trim()).filter(Boolean)) {
    const pair = /^(.*\S)\s*=\s*([^=]+)$/.exec(entry);
    if (pair) pairs.push([pair[1], pair[2]]);
    else error ??= `"${entry}" needs a name and a unit, as in temp=°C.`;
  }
  return { units: pairs.length > 0 ? Object.fromEntries(pairs) : undefined, error };
}
