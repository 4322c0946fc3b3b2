// The exports of the world `script-runner`. A function returns the error of a WIT `result` by throwing a string.

import { loadDecoder } from "./decoder.js";
import { loadDriver } from "./driver.js";
import { installLocalTime } from "./local-time.js";
import { loadProcessor } from "./processor.js";
import { loadRule } from "./rule.js";

export { encoding, scriptDecoding } from "./decoder.js";
export { driving } from "./driver.js";
export { expressions } from "./expressions.js";
export { processing } from "./processor.js";
export { deciding } from "./rule.js";
export { scripting } from "./runner.js";

export const scriptLoading = { loadDecoder, loadDriver, loadProcessor, loadRule };

installLocalTime();
