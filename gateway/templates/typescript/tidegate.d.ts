// What Tidegate provides to scripts. There are no Node.js modules, timers or network access.

declare module "tidegate" {
  /** A number, an on/off value or a text. `null` means unavailable. */
  export type Value = number | boolean | string | null;

  /** What a filter, transform or processor receives. */
  export interface Message<Body = Record<string, any>> {
    /** Such as "measurements", "events", "alarms", "operations", "managedobjects" or "states". */
    readonly api: string;
    readonly action: "CREATE" | "UPDATE" | "DELETE";
    /** The id of the device in the gateway. */
    readonly source: string;
    readonly type: string | null;
    readonly time: string | null;
    /** The device's external id, such as "boiler". */
    readonly externalId: string | null;
    /** The device's name. */
    readonly sourceName: string | null;
    readonly area: string | null;
    readonly attributes: Readonly<Record<string, unknown>>;
    /** By name, such as `temperature` or `meter.power`. To change a value, change `body`. */
    readonly values: Readonly<Record<string, Value | undefined>>;
    readonly units: Readonly<Record<string, string | undefined>>;
    /** In a measurement, the value `temperature` is at `body.temperature.temperature.value`. */
    body: Body;
  }

  /** What is kept for each device. It starts empty and is stored as JSON, so it cannot hold a `Set` or a `Map`. */
  export type State<Fields = Record<string, unknown>> = Partial<Fields>;

  /** The settings from the subscription or the input. */
  export type Settings<Fields = Record<string, unknown>> = Readonly<Fields>;

  /** The new body as JSON, text or bytes; the message itself; or the result of `withContentType`. */
  export type TransformResult = object | string | Uint8Array | ArrayBuffer;

  export interface ProcessorContext<SettingsFields = Record<string, unknown>, StateFields = Record<string, unknown>> {
    readonly settings: Settings<SettingsFields>;
    /** Assign `{}` to delete it. */
    state: State<StateFields>;
    /** The id of the device in the gateway. */
    readonly source: string;
    /** The gateway's clock, in Unix milliseconds. */
    readonly now: number;
    /** Set it to count the message as late. */
    late: boolean;
  }

  /** The received message, a new body, or a body for another API. */
  export type ProcessorResult =
    | Message<unknown>
    | Record<string, unknown>
    | { api: string; action?: Message["action"]; body: object };

  /** What a decoder receives. */
  export interface RawMessage {
    readonly payload: Uint8Array;
    readonly topic: string;
    /** The parts of the topic that the wildcards of the input's filter matched. */
    readonly wildcards: readonly string[];
    readonly clientID: string;
    readonly user: string | undefined;
    readonly transportID: string;
    /** The MQTT 5 properties, or the parameters of a webhook request. */
    readonly transportFields: Readonly<Record<string, unknown>>;
    /** When the message arrived. */
    readonly time: Date;
  }

  export interface DecoderContext<SettingsFields = Record<string, unknown>, StateFields = Record<string, unknown>> {
    readonly settings: Settings<SettingsFields>;
    /** Assign `{}` to delete it. */
    state: State<StateFields>;
    /** Reports on/off and text values. */
    reportValues(externalId: string, values: Record<string, Value>, options?: { idType?: string; time?: Date }): void;
    /** Shows a notice with the input, which keeps one for each subject. */
    notice(subject: string, text: string): void;
  }

  /** A decoder returns one result, a list of them, or nothing. */
  export type DecoderResult =
    | {
        device: string;
        idType?: string;
        values: Record<string, Value | undefined>;
        units?: Record<string, string>;
        /** A number means Unix milliseconds. */
        time?: Date | number | string;
        type?: string;
      }
    | {
        cumulocityType: "measurement" | "event" | "alarm" | "managedObject";
        payload: object;
        externalSource: { externalId: string; type?: string }[];
      };

  // Only filters, transforms and processors can import the following. Decoders can import `keys`.

  /** Durable keys of this plugin in this subscription or input, shared by all devices. Values are stored as JSON. */
  export const keys: {
    /** Returns `undefined` if the key is absent or has expired. */
    get(key: string): unknown;
    has(key: string): boolean;
    set(key: string, value: unknown, options?: { ttlSeconds?: number }): void;
    delete(key: string): void;
  };

  /** Returns a row of an uploaded table. Throws if the table does not exist. In tests, pass `--table NAME=FILE`. */
  export function lookup(table: string, key: string | number): Record<string, unknown> | undefined;

  /** Declares the content type of a transform's result. */
  export function withContentType(body: object | string | Uint8Array | ArrayBuffer, contentType: string): object;
}

/** Writes to the plugin's log, which `tidegate plugin logs` shows. */
declare const console: Record<"debug" | "log" | "info" | "warn" | "error", (...values: unknown[]) => void>;

declare const crypto: {
  getRandomValues<T extends ArrayBufferView>(array: T): T;
  randomUUID(): string;
};

declare const Base64: {
  encode(bytes: Uint8Array): string;
  decode(text: string): Uint8Array;
  encodeStr(text: string): string;
  decodeStr(text: string): string;
};

declare class TextEncoder {
  encode(text?: string): Uint8Array;
  encodeInto(text: string, target: Uint8Array): { read: number; written: number };
}

/** For UTF-8 only, and without streaming. */
declare class TextDecoder {
  constructor(label?: string, options?: { fatal?: boolean; ignoreBOM?: boolean });
  decode(bytes?: ArrayBuffer | ArrayBufferView): string;
}

type BufferNumberType = "UInt8" | "Int8" | `${"UInt16" | "Int16" | "UInt32" | "Int32" | "Float" | "Double"}${"LE" | "BE"}`;
type BufferReaders = Record<`read${BufferNumberType}`, (offset?: number) => number>;
type BufferWriters = Record<`write${BufferNumberType}`, (value: number, offset?: number) => number>;

/** A subset of the class in Node.js. */
interface Buffer extends Uint8Array, BufferReaders, BufferWriters {
  toString(encoding?: string, start?: number, end?: number): string;
  slice(start?: number, end?: number): Buffer & Uint8Array<ArrayBuffer>;
  copy(target: Uint8Array, targetStart?: number, start?: number, end?: number): number;
  equals(other: Uint8Array): boolean;
}

declare const Buffer: {
  from(data: string, encoding?: string): Buffer;
  from(data: ArrayBuffer | ArrayLike<number>): Buffer;
  alloc(size: number): Buffer;
  concat(parts: readonly Uint8Array[]): Buffer;
  isBuffer(value: unknown): value is Buffer;
};
