// The exports of the world `script-runner`. A function returns the error of a WIT `result` by throwing a string.

import { loadDecoder } from "./decoder.js";
import { loadProcessor } from "./processor.js";

export { scriptDecoding } from "./decoder.js";
export { processing } from "./processor.js";
export { scripting } from "./runner.js";

export const scriptLoading = { loadDecoder, loadProcessor };
