// The globals that scripts of every kind have besides those of the language, the console and the clock.

import { Buffer } from "./buffer.js";
import { Base64, TextDecoder, TextEncoder, asBytes } from "./encoding.js";
import { runnerHost } from "./runner.js";

const MAX_RANDOM_BYTES = 65_536;

const crypto = {
  /** @param {ArrayBufferView} array */
  getRandomValues(array) {
    const bytes = asBytes(array);
    if (bytes.length > MAX_RANDOM_BYTES) throw new RangeError(`getRandomValues fills up to ${MAX_RANDOM_BYTES} bytes`);
    bytes.set(runnerHost.randomBytes(bytes.length));
    return array;
  },

  /** A UUID of version 4, as in RFC 9562. */
  randomUUID() {
    const bytes = runnerHost.randomBytes(16);
    bytes[6] = (bytes[6] & 0x0f) | 0x40;
    bytes[8] = (bytes[8] & 0x3f) | 0x80;
    return bytes.toHex().replace(/(.{8})(.{4})(.{4})(.{4})/, "$1-$2-$3-$4-");
  },
};

/** The expressions of rules do without these, so they are installed when a script is compiled. */
export function installGlobals() {
  Object.assign(globalThis, { Base64, Buffer, TextDecoder, TextEncoder, crypto });
}
