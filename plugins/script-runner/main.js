// The exports of the world `script-runner`. A function returns the error of a WIT `result` by throwing a string.

import { loadDecoder } from "./decoder.js";
import { loadDriver } from "./driver.js";
import { installLocalTime } from "./local-time.js";
import { loadProcessor } from "./processor.js";
import { loadRule } from "./rule.js";
import { loadFunction } from "./scripting.js";

export { encoding, scriptDecoding } from "./decoder.js";
export { driving } from "./driver.js";
export { expressions } from "./expressions.js";
export { processing } from "./processor.js";
export { deciding } from "./rule.js";
export { scripting } from "./scripting.js";

/** @type {Record<string, (script: import("./script.js").Script) => void>} */
const LOADERS = {
  filter: loadFunction,
  transform: loadFunction,
  metadata: loadFunction,
  decoder: loadDecoder,
  driver: loadDriver,
  processor: loadProcessor,
  rule: loadRule,
};
const WORLDS_WITH_IMPORTS = ["filter", "transform", "processor"];

export const scriptLoading = {
  /**
   * @param {string} world
   * @param {import("./script.js").Script} script
   */
  load(world, script) {
    const isAllowed = (/** @type {[string, string]} */ [name]) => world === "decoder" && name === "keys";
    if (!WORLDS_WITH_IMPORTS.includes(world) && !script.imports.every(isAllowed)) {
      throw 'only filters, transforms and processors can import "tidegate"; a decoder can import { keys }';
    }
    LOADERS[world](script);
  },
};

installLocalTime();
