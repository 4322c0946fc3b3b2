// Conversions between bytes and text, which QuickJS lacks. A loop over the bytes in JavaScript would be several times
// slower than a detour through the engine's native Base64 and URI functions.

/* global atob, btoa */

const CONTINUATION_MASK = 0b1100_0000;
const CONTINUATION = 0b1000_0000;
const NON_ASCII = /[^\0-\x7f]/;

/** Matches, in text with one character per byte, a valid UTF-8 sequence or else what one U+FFFD replaces. */
const UTF8_SEQUENCE = new RegExp(
  "([\xc2-\xdf][\x80-\xbf]" +
    "|(?:\xe0[\xa0-\xbf]|[\xe1-\xec\xee\xef][\x80-\xbf]|\xed[\x80-\x9f])[\x80-\xbf]" +
    "|(?:\xf0[\x90-\xbf]|[\xf1-\xf3][\x80-\xbf]|\xf4[\x80-\x8f])[\x80-\xbf]{2})" +
    "|\xe0[\xa0-\xbf]|[\xe1-\xec\xee\xef][\x80-\xbf]|\xed[\x80-\x9f]" +
    "|(?:\xf0[\x90-\xbf]|[\xf1-\xf3][\x80-\xbf]|\xf4[\x80-\x8f])[\x80-\xbf]?" +
    "|[\x80-\xff]",
  "g",
);

/** @param {Uint8Array} bytes */
export function decodeLatin1(bytes) {
  return atob(bytes.toBase64());
}

/** @param {string} text Must have no character above U+00FF. */
export function encodeLatin1(text) {
  return Uint8Array.fromBase64(btoa(text));
}

/** The last bytes that the gateway has converted to text. They are kept as Base64, which a script cannot change. */
let knownBase64 = "";
let knownText = "";

/**
 * Spares `decodeUtf8` the conversion of these bytes.
 * @param {Uint8Array} bytes
 * @param {string} text
 */
export function rememberText(bytes, text) {
  knownBase64 = bytes.toBase64();
  knownText = text;
}

/**
 * @param {Uint8Array} bytes
 * @param {boolean} [fatal] Whether invalid bytes are an error instead of becoming U+FFFD.
 */
export function decodeUtf8(bytes, fatal) {
  const base64 = bytes.toBase64();
  if (base64 === knownBase64) return knownText;
  const latin1 = atob(base64);
  if (!NON_ASCII.test(latin1)) return latin1;
  try {
    return decodeURIComponent(escape(latin1));
  } catch {
    if (fatal) throw new TypeError("the bytes are not valid UTF-8");
    return latin1.replace(UTF8_SEQUENCE, (_, valid) => (valid ? decodeURIComponent(escape(valid)) : "\ufffd"));
  }
}

/** @param {string} text */
export function encodeUtf8(text) {
  return encodeLatin1(NON_ASCII.test(text) ? unescape(encodeURIComponent(text.toWellFormed())) : text);
}

/**
 * Accepts the standard and the URL-safe alphabet, with or without padding.
 * @param {string} text
 */
export function decodeBase64(text) {
  return Uint8Array.fromBase64(text.replaceAll("-", "+").replaceAll("_", "/"));
}

/** @param {unknown} input */
export function asBytes(input) {
  if (input instanceof Uint8Array) return input;
  if (ArrayBuffer.isView(input)) return new Uint8Array(input.buffer, input.byteOffset, input.byteLength);
  if (input instanceof ArrayBuffer) return new Uint8Array(input);
  if (input === undefined) return new Uint8Array();
  throw new TypeError("expected bytes: a Uint8Array, another typed array or an ArrayBuffer");
}

export class TextDecoder {
  /**
   * @param {string} [label]
   * @param {{fatal?: boolean, ignoreBOM?: boolean}} [options]
   */
  constructor(label, options) {
    if (label !== undefined && label !== "utf-8" && !/^utf-?8$/i.test(label)) {
      throw new RangeError(`TextDecoder supports only utf-8, not ${label}`);
    }
    this.fatal = !!options?.fatal;
    this.ignoreBOM = !!options?.ignoreBOM;
  }

  get encoding() {
    return "utf-8";
  }

  /**
   * @param {unknown} [input]
   * @param {{stream?: boolean}} [options]
   */
  decode(input, options) {
    if (options?.stream) throw new TypeError("TextDecoder does not support the option `stream`");
    const text = decodeUtf8(input instanceof Uint8Array ? input : asBytes(input), this.fatal);
    return text[0] === "\ufeff" && !this.ignoreBOM ? text.slice(1) : text;
  }
}

/**
 * Returns how many of the first `limit` bytes of UTF-8 belong to complete characters.
 * @param {Uint8Array} bytes
 * @param {number} limit
 */
export function wholeCharacterBytes(bytes, limit) {
  let end = Math.min(bytes.length, limit);
  while (end > 0 && end < bytes.length && (bytes[end] & CONTINUATION_MASK) === CONTINUATION) end--;
  return end;
}

export class TextEncoder {
  get encoding() {
    return "utf-8";
  }

  /** @param {unknown} [text] */
  encode(text = "") {
    return encodeUtf8(String(text));
  }

  /**
   * @param {unknown} text
   * @param {Uint8Array} destination
   */
  encodeInto(text, destination) {
    const source = String(text);
    const bytes = encodeUtf8(source);
    const written = wholeCharacterBytes(bytes, destination.length);
    const fitting = bytes.subarray(0, written);
    destination.set(fitting);
    return { read: written === bytes.length ? source.length : decodeUtf8(fitting).length, written };
  }
}

export const Base64 = {
  /** @param {unknown} bytes */
  encode: (bytes) => asBytes(bytes).toBase64(),
  decode: decodeBase64,
  /** @param {string} text */
  encodeStr: (text) => encodeUtf8(text).toBase64(),
  /** @param {string} text */
  decodeStr: (text) => decodeUtf8(decodeBase64(text)),
};
