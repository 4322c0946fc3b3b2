// The types of runner.js, and of the built-in functions that QuickJS has in addition to ES2022.

/** The engine's `Date`, which is faster than the replacement that scripts see. */
export const EngineDate: DateConstructor;

/** A message as filters, transforms and processors see it. */
export class Message {
  constructor(
    api: string,
    source: string,
    type: string | null,
    action: string,
    time: string | null,
    body: string | null,
  );
  readonly source: string;
  body: unknown;
  static setCurrent(message: Message): void;
  static hasReadBody(message: Message): boolean;
  static isCopyWithoutReadings(result: unknown, message: Message): boolean;
}

/** The gateway's interface `runner-host`. */
export const runnerHost: {
  setState(text: string): boolean;
  keepStateInInstance(): void;
  measurementValues(): string | null | undefined;
  fail(text: string): void;
  randomBytes(count: number): Uint8Array;
};

/** The gateway's interface `keys`. */
export const hostKeys: {
  enable(): void;
  get(key: string): Uint8Array | null | undefined;
  set(key: string, value: Uint8Array, ttlSeconds: number | undefined): void;
  delete(key: string): void;
};

/** The gateway's interface `tables`. */
export const tables: { lookup(table: string, key: string): string | null | undefined };

/** The gateway's interface `content-type`. */
export const contentType: { declare(index: number, mediaType: string): void };

/** The gateway's interface `notices`. */
export const notices: {
  report(subject: string, text: string): void;
  expect(subject: string, text: string): void;
  confirm(subject: string): void;
};

/** The gateway's interface `sender`. */
export const sender: { user(): string | null | undefined };

/** The gateway's interface `values`. */
export const hostValues: {
  report(
    externalId: string,
    externalIdType: string | undefined,
    time: number | undefined,
    values: { name: string; value: { tag: string; val: boolean | string } }[],
  ): void;
};

/** The gateway's interface `quality`. */
export const quality: {
  reportUnavailable(
    externalId: string,
    externalIdType: string | undefined,
    time: number | undefined,
    names: string[],
  ): void;
};

/** The gateway's interface `commands`. */
export const hostCommands: {
  declareTopic(filter: string): void;
  declareDefaults(values: object[]): void;
  declare(externalId: string, externalIdType: string | undefined, values: object[] | null, context: string): void;
  acknowledge(externalId: string, externalIdType: string | undefined, id: number, failure: string | undefined): void;
};

/** The gateway's interface `time-zones`. */
export const timeZones: { utcOffset(zone: string, time: number): number };

/** The gateway's type `device-value`. */
export type DeviceValue = { tag: string; val: boolean | number | string };

/** Formats an exception, with its position in the script. */
export function describe(error: unknown): string;
/** Freezes a value recursively. */
export function frozen<T>(value: T): T;
/** Formats any value, as `console.log` does. */
export function inspect(value: unknown): string;
/** The calls in the script that led to an exception. Its first line must have been compiled as line 3. */
export function framesOf(error: unknown): { name: string; line: number; column: number }[];
/** Matches the frame of a stack whose position is in a JSON text. */
export const JSON_FRAME: RegExp;
/** Calls a function of the gateway, and turns its error into an exception. */
export function callHost<T>(call: () => T): T;
/** Sets what `Date.now()` returns. Without a time, it throws. */
export function setClock(time: number | undefined): void;

declare global {
  interface String {
    toWellFormed(): string;
  }
  interface Uint8Array {
    toBase64(): string;
    toHex(): string;
  }
  interface Uint8ArrayConstructor {
    fromBase64(text: string): Uint8Array<ArrayBuffer>;
    fromHex(text: string): Uint8Array<ArrayBuffer>;
  }
}
