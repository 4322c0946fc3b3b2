// The scripts that a user starts from. Each one runs as it is.

import { findNumbers, firstValue } from "../../lib/plugins.js";

const DECODER = `// Returns the values of a device.
export function onMessage(msg, context) {
  const text = new TextDecoder().decode(msg.payload);
  const data = JSON.parse(text);
  const device = msg.wildcards[0] || msg.topic;
  return {
    device,
    // Numbers, booleans, texts, or null if unavailable.
    values: { NAME: VALUE },
    units: {},
  };
}
`;

const CODEC = `// Replace this with the vendor's codec.
function decodeUplink({ bytes, fPort }) {
  return { data: { first: bytes[0] } };
}
`;

const DRIVER = `// Asks for a line of text every five seconds.
export function onOpen(context) {
  onTimer(context);
}

export function onTimer(context) {
  context.send("READ\\n");
  context.setTimer(5000);
}

export function onLine(text, context) {
  const reading = Number(text);
  if (Number.isFinite(reading)) context.report("sensor", { reading });
}
`;

const FILTER = `// Returns true to pass a message, false to drop it.
export default function filter(message, settings) {
  return CONDITION;
}
`;

const TRANSFORM = `// Returns the new body of a message.
export default function transform(message, settings) {
  const device = message.externalId;
  return { ...message.body, device };
}
`;

const PROCESSOR = `// Returns any number of messages.
export function onMessage(message, context) {
  const { state } = context; // one for each device
  state.count = (state.count ?? 0) + 1;
  return [message];
}

// Runs once a minute for each device with state.
export function onInterval(time, context) {
  const perMinute = { value: context.state.count };
  context.state = {};
  return [{ type: "rate", time, rate: { perMinute } }];
}
`;

/**
 * Returns a script that already reads the first number of a sample, if there is one.
 * @param {string} kind A world, or `codec`.
 * @param {{payload?: string, body?: unknown} | undefined} sample
 */
export function starter(kind, sample) {
  if (kind === "decoder") return decoderStarter(sample?.payload);
  if (kind !== "filter") return { codec: CODEC, driver: DRIVER, transform: TRANSFORM }[kind] ?? PROCESSOR;
  const found = firstValue(sample?.body);
  const condition = found ? `message.values${accessor([found.name])} >= ${found.number}` : 'message.type !== "debug"';
  return FILTER.replace("CONDITION", () => condition);
}

/** @param {string} payload */
function decoderStarter(payload = '{"temperature":0}') {
  let [template, path, value] = [DECODER, ["reading"], "msg.payload.length"];
  try {
    const [found] = findNumbers(JSON.parse(payload));
    if (found) [path, value] = [found.path.length > 0 ? found.path : path, `data${accessor(found.path)}`];
  } catch {
    template = template.replace(/.*JSON.parse.*\n/, "");
  }
  const name = (key = "") => (isIdentifier(key) && !/^(value|type|time|id|source)$/.test(key) ? key : "reading");
  const [first, last] = [name(path[0]), name(path.at(-1))];
  /** @type {Record<string, string>} */
  const parts = { NAME: first === last ? first : `"${first}.${last}"`, VALUE: value };
  return template.replace(/NAME|VALUE/g, (placeholder) => parts[placeholder]);
}

/** @param {string} key */
function isIdentifier(key) {
  return /^[a-z_$][\w$]*$/i.test(key);
}

/** @param {string[]} path */
function accessor(path) {
  const chain = path.map((key) => (isIdentifier(key) ? `?.${key}` : `?.[${JSON.stringify(key)}]`)).join("");
  return chain.replace(/^\?\.\[/, "[").replace(/^\?/, "");
}
