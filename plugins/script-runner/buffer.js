// The part of Node.js's `Buffer` that LoRaWAN codecs and the common serialization libraries use.

import { decodeBase64, decodeLatin1, decodeUtf8, encodeUtf8, wholeCharacterBytes } from "./encoding.js";

/** @typedef {{toBytes: (text: string) => Uint8Array, toText: (bytes: Uint8Array) => string}} Encoding */

/** @type {Encoding} */
const UTF8 = { toBytes: encodeUtf8, toText: decodeUtf8 };
/** @type {Encoding} */
const LATIN1 = { toBytes: (text) => Uint8Array.from(text, (char) => char.charCodeAt(0)), toText: decodeLatin1 };
/** @type {Record<string, Encoding | undefined>} */
const ENCODINGS = {
  utf8: UTF8,
  "utf-8": UTF8,
  latin1: LATIN1,
  binary: LATIN1,
  ascii: { toBytes: LATIN1.toBytes, toText: (bytes) => decodeLatin1(bytes.map((byte) => byte & 0x7f)) },
  base64: { toBytes: decodeBase64, toText: (bytes) => bytes.toBase64() },
  // Like Node.js, stops at the first pair that is not hexadecimal.
  hex: {
    toBytes: (text) => Uint8Array.fromHex(/^(?:[\da-f]{2})*/i.exec(text)?.[0] ?? ""),
    toText: (bytes) => bytes.toHex(),
  },
};

/** @param {string} name */
function encodingNamed(name = "utf8") {
  const encoding = ENCODINGS[name.toLowerCase()];
  if (encoding === undefined) throw new TypeError(`Buffer supports ${Object.keys(ENCODINGS).join(", ")}, not ${name}`);
  return encoding;
}

/** `Buffer.from` and `toString` have other parameters than the methods that they override. */
const Bytes = /** @type {new (...args: any[]) => Uint8Array} */ (Uint8Array);

export class Buffer extends Bytes {
  /**
   * @param {any} value
   * @param {any} [encodingOrOffset]
   * @param {number} [length]
   */
  static from(value, encodingOrOffset, length) {
    if (typeof value === "string") return new Buffer(encodingNamed(encodingOrOffset).toBytes(value));
    return value instanceof ArrayBuffer ? new Buffer(value, encodingOrOffset, length) : new Buffer(value);
  }

  /** @param {number} size */
  static alloc(size, fill = 0) {
    return new Buffer(size).fill(fill);
  }

  /** @param {number} size */
  static allocUnsafe(size) {
    return new Buffer(size);
  }

  /** @param {number} size */
  static allocUnsafeSlow(size) {
    return new Buffer(size);
  }

  /**
   * @param {string | ArrayBufferView | ArrayBuffer} value
   * @param {string} [encoding]
   */
  static byteLength(value, encoding) {
    return typeof value === "string" ? encodingNamed(encoding).toBytes(value).length : value.byteLength;
  }

  /** @param {Uint8Array[]} parts */
  static concat(parts) {
    return new Buffer(parts.flatMap((part) => [...part]));
  }

  /** @param {unknown} value */
  static isBuffer(value) {
    return value instanceof Buffer;
  }

  /**
   * Shares the bytes, unlike the method of `Uint8Array`.
   * @param {number} [start]
   * @param {number} [end]
   * @returns {any}
   */
  slice(start, end) {
    return this.subarray(start, end);
  }

  /**
   * @param {string} [encoding]
   * @param {number} [start]
   * @param {number} [end]
   */
  toString(encoding, start, end) {
    return encodingNamed(encoding).toText(this.subarray(start, end));
  }

  /**
   * @param {string} text
   * @param {...(number | string | undefined)} options An offset, a length and an encoding, each of them optional.
   */
  write(text, ...options) {
    const [offset = 0, length = Infinity] = options.filter((option) => typeof option === "number");
    const encoding = encodingNamed(options.find((option) => typeof option === "string"));
    const bytes = encoding.toBytes(text);
    const limit = Math.min(length, this.length - offset, bytes.length);
    const written = encoding === UTF8 ? wholeCharacterBytes(bytes, limit) : limit;
    this.set(bytes.subarray(0, written), offset);
    return written;
  }

  /**
   * @param {string} text
   * @param {number} [offset]
   * @param {number} [length]
   */
  utf8Write(text, offset = 0, length) {
    return this.write(text, offset, length);
  }

  /**
   * @param {number} [start]
   * @param {number} [end]
   */
  utf8Slice(start, end) {
    return this.toString("utf8", start, end);
  }

  /** @param {Uint8Array} other */
  equals(other) {
    return this.toHex() === other.toHex();
  }

  /**
   * @param {Uint8Array} target
   * @param {number} [end]
   */
  copy(target, targetStart = 0, start = 0, end) {
    const part = this.subarray(start, end).subarray(0, target.length - targetStart);
    target.set(part, targetStart);
    return part.length;
  }
}

const methods = /** @type {Record<string, (this: Buffer, ...args: any[]) => unknown>} */ (
  /** @type {unknown} */ (Buffer.prototype)
);

/**
 * @param {Buffer} buffer
 * @returns {any}
 */
function viewOf(buffer) {
  return new DataView(buffer.buffer, buffer.byteOffset, buffer.length);
}

/**
 * Defines `readNAME` and `writeNAME`.
 * @param {string} name
 * @param {string} type The name of the type in the methods of `DataView`.
 * @param {boolean} littleEndian
 */
function defineAccessors(name, type, littleEndian) {
  const size = Number(type.replace(/\D+/, "")) / 8;
  for (const alias of [name, name.replace("UInt", "Uint")]) {
    methods[`read${alias}`] = function (offset = 0) {
      return viewOf(this)[`get${type}`](offset, littleEndian);
    };
    methods[`write${alias}`] = function (value, offset = 0) {
      viewOf(this)[`set${type}`](offset, value, littleEndian);
      return offset + size;
    };
  }
}

defineAccessors("Int8", "Int8", false);
defineAccessors("UInt8", "Uint8", false);
for (const order of ["BE", "LE"]) {
  const littleEndian = order === "LE";
  for (const name of ["Int16", "UInt16", "Int32", "UInt32", "BigInt64", "BigUInt64"]) {
    defineAccessors(name + order, name.replace("UInt", "Uint"), littleEndian);
  }
  defineAccessors(`Float${order}`, "Float32", littleEndian);
  defineAccessors(`Double${order}`, "Float64", littleEndian);

  methods[`readUInt${order}`] = methods[`readUint${order}`] = function (offset, size) {
    const view = viewOf(this);
    let value = 0;
    for (let i = 0; i < size; i++) value = value * 256 + view.getUint8(offset + (littleEndian ? size - 1 - i : i));
    return value;
  };
  methods[`readInt${order}`] = function (offset, size) {
    const value = Number(methods[`readUInt${order}`].call(this, offset, size));
    return value >= 2 ** (8 * size - 1) ? value - 2 ** (8 * size) : value;
  };
}
