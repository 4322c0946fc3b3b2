// The kinds, formats and fields of outputs. The form and the page of an output are built from these tables.

import { HOUR_SECONDS, MIB } from "../../lib/format.js";
import { ON_FAULT } from "../../lib/plugins.js";

/** @import { IconName } from "../../lib/icons.js" */

/**
 * @typedef {object} Field
 * @property {string} name The path in the edited object. Names that begin with `_` are only for `compose`.
 * @property {string} label
 * @property {"number" | "password" | "url" | "text-area" | "secret-area" | "list" | "list-or-all" | "lines" | "json" |
 *   [unknown, string][]} [type]
 * @property {number} [scale] The stored number is the entered one times this.
 * @property {boolean} [isShown] Whether the output's page shows it.
 * @property {string} [hint]
 * @property {string} [example]
 * @property {string | ((values: Record<string, string>) => boolean)} [needs] Another field that must have a value.
 */

/**
 * @typedef {object} Kind
 * @property {string} title
 * @property {string} description
 * @property {IconName} icon
 * @property {string[]} main The fields that are always shown. A `!` marks the required ones.
 * @property {string[]} more The fields that are folded away.
 * @property {Record<string, Partial<Field>>} [fields] Where its fields differ from `FIELDS`.
 * @property {string} [role] A further role that the user needs.
 * @property {string[]} [apis] The data that a new output sends, if not only measurements.
 * @property {boolean} [isForPhone] Whether its form offers to raise alarms for problems.
 * @property {boolean} [hasNoQueue] Whether it publishes current values, and so selects and queues no messages.
 * @property {object} [defaults] The `push` of a new output.
 * @property {string[]} [setup] Replaces `main` for a new output.
 * @property {(values: Record<string, string>) => object} [compose] Makes fields of `push` from those of `setup`.
 */

/** @type {[unknown, string][]} */
export const YES_OR_NO = [[undefined, "Default"], [true, "Yes"], [false, "No"]];
/** @type {[unknown, string][]} */
export const QOS =
  [[undefined, "Default"], [0, "0: at most once"], [1, "1: at least once"], [2, "2: four-step handshake"]];
/** @type {[unknown, string][]} */
const MQTT_VERSIONS = [[undefined, "Default"], ["mqtt5.0", "5"], ["mqtt3.1.1", "3.1.1"]];
/** @type {[unknown, string][]} */
const BARE_FORMATS = [["values", "Plain values"], ["raw", "Body only"]];
/** @type {[unknown, string][]} For the destinations that get metadata in headers. */
const HEADER_FORMATS = [[undefined, "Body, metadata in headers"], ...BARE_FORMATS];
const PLACEHOLDERS = "To tell the receiver which device a message is from, put {device} in it: the external ID. " +
  "It can also contain {source}, {api} and {type}.";
const TEXT_PLACEHOLDERS = "It can contain {status}, {severity}, {name}, {device}, {text}, {type} and {time}.";
/** @param {Record<string, string>} values */
const hasBatches = (values) => values["batch.encoding"] !== "";
/** @param {Record<string, string>} values */
const hasOwnBody = (values) => values.format !== "" && values.format !== '"values"';

/** @type {Record<"selection" | "plugins" | "queue", Field[]>} For an output with its own queue, by part of the form. */
export const OWN_QUEUE_FIELDS = {
  selection: [
    { name: "device", label: "Device", isShown: true, example: "All", hint: "Its external ID, or a number as in id:42." },
    { name: "deviceIdType", label: "Type of the ID", isShown: true, example: "Any", needs: "device" },
    { name: "typeFilter", label: "Types", isShown: true, example: "All", hint: "One, or several as 'a' or 'b'." },
  ],
  plugins: [{ name: "onFault", label: "If a plugin fails", type: Object.entries(ON_FAULT) }],
  queue: [
    { name: "quotaBytes", label: "Quota in MiB", type: "number", scale: MIB, example: "Default" },
    { name: "ttlSeconds", label: "Time to live in hours", type: "number", scale: HOUR_SECONDS, example: "Default" },
  ],
};

/** @type {Field[]} The fields of `push`. */
export const FIELDS = [
  { name: "uri", label: "Address", type: "url", isShown: true },
  { name: "_server", label: "Server URL", type: "url", example: "https://influx.example:8086" },
  { name: "_bucket", label: "Bucket or database" },
  { name: "_org", label: "Organization", hint: "Leave it blank for InfluxDB 1." },
  { name: "_token", label: "API token", type: "password", needs: "_org" },
  { name: "_endpoint", label: "Endpoint", example: "EXAMPLE-ats.iot.eu-west-1.amazonaws.com" },
  { name: "_topic", label: "MQTT topic", example: "sites/box1/{api}/{device}", hint: PLACEHOLDERS },
  { name: "_hub", label: "Host name of the hub", example: "EXAMPLE.azure-devices.net" },
  { name: "_chat", label: "Chat ID", example: "12345", hint: "Write to the bot, and find it in getUpdates." },
  { name: "_webhook", label: "Webhook URL", type: "password", hint: "Its path is stored as a secret." },
  { name: "token", label: "Token", type: "password", hint: "A secret that replaces {token} in the address." },
  { name: "body", label: "Body", type: "text-area", isShown: true, hint: TEXT_PLACEHOLDERS },
  { name: "markup", label: "Escape markup", type: [[undefined, "No"], ["slack", "For Slack"]] },
  { name: "gatewayId", label: "Gateway ID", isShown: true, hint: "The external ID in the tenant, unique per gateway." },
  { name: "clientId", label: "Client ID", isShown: true, hint: "The name at the broker, unique per gateway." },
  { name: "user", label: "User", isShown: true },
  { name: "password", label: "Password", type: "password" },
  { name: "sasKey", label: "Device key", type: "password" },
  { name: "sasTokenSeconds", label: "Token lifetime in seconds", type: "number", example: "3600" },
  { name: "format", label: "Format", type: [[undefined, "Body with metadata"], ...BARE_FORMATS] },
  { name: "contentType", label: "Content type", example: "text/csv", needs: hasOwnBody },
  { name: "headers", label: "Headers", type: "secret-area", example: "X-Api-Key: secret", hint: "One per line." },
  {
    name: "tags",
    label: "Tags",
    type: "text-area",
    isShown: true,
    example: "site: north",
    hint: "One per line. They are added to all data.",
    // The form for InfluxDB has no choice of format.
    needs: ({ format }) => format === undefined || format === '"values"',
  },
  {
    name: "batch.encoding",
    label: "Batches",
    type: [[undefined, "One message per request"], ["array", "JSON array"], ["lines", "One message per line"]],
  },
  { name: "batch.maxMessages", label: "Messages per batch", type: "number", example: "1000", needs: hasBatches },
  { name: "batch.maxBytes", label: "Bytes per batch", type: "number", example: "1048576", needs: hasBatches },
  { name: "batch.maxDelayMs", label: "Batch delay in milliseconds", type: "number", needs: hasBatches },
  { name: "gzip", label: "Compress with gzip", type: YES_OR_NO },
  {
    name: "acceptRedirects",
    label: "Count redirects as delivered",
    type: YES_OR_NO,
    hint: "For the statuses 302 and 303, as from Google Apps Script. The redirect is not followed.",
  },
  { name: "operationPollSeconds", label: "Seconds between polls for operations", type: "number", example: "5" },
  { name: "heartbeatSeconds", label: "Seconds between heartbeats", type: "number", example: "60" },
  { name: "setValues", label: "Let it set values", type: [[undefined, "No"], [true, "Yes"]] },
  {
    name: "series",
    label: "Send InfluxDB series",
    type: [[undefined, "Default (yes)"], [true, "Yes"], [false, "No"]],
    hint: "The series that clients write to this gateway through InfluxDB's API.",
  },
  {
    name: "statusDetails",
    label: "Send the causes of problems",
    type: [[undefined, "Default (no)"], [true, "Yes"], [false, "No"]],
    hint: "They can quote user names, addresses and payloads. Only an operator can enable this.",
  },
  { name: "devices", label: "Devices", type: "list", example: "All", hint: "Their IDs, separated by commas." },
  { name: "discoveryPrefix", label: "Discovery prefix", isShown: true, example: "homeassistant" },
  { name: "mqttVersion", label: "MQTT version", type: MQTT_VERSIONS },
  { name: "qos", label: "QoS", type: QOS },
  { name: "retained", label: "Retain as the latest value", type: YES_OR_NO },
  { name: "keepAliveSeconds", label: "Keep-alive in seconds", type: "number", example: "30" },
  { name: "webSocket", label: "WebSocket path", example: "/mqtt" },
  { name: "will.topic", label: "Will topic" },
  { name: "will.payload", label: "Will payload", needs: "will.topic" },
  { name: "will.qos", label: "Will QoS", type: QOS, needs: "will.topic" },
  { name: "will.retained", label: "Retain the will", type: YES_OR_NO, needs: "will.topic" },
  { name: "tls.certificate", label: "Client certificate", type: "text-area", example: "PEM text" },
  { name: "tls.key", label: "Private key", type: "secret-area", example: "PEM text" },
  { name: "tls.ca", label: "Trusted CAs", type: "text-area", example: "PEM text" },
  { name: "tls.alpn", label: "ALPN protocols", type: "list" },
  { name: "proxy.url", label: "Proxy", type: "url", isShown: true, example: "http://proxy.example:3128" },
  { name: "proxy.user", label: "Proxy user", needs: "proxy.url" },
  { name: "proxy.password", label: "Proxy password", type: "password", needs: "proxy.url" },
  { name: "maxPerSecond", label: "Limit per second", type: "number" },
  { name: "maxInFlight", label: "Messages in flight", type: "number", example: "256" },
  { name: "maxMessageBytes", label: "Largest message in bytes", type: "number" },
];

const LIMITS = ["maxPerSecond", "maxMessageBytes"];
const CONNECTION = ["proxy.url", "proxy.user", "proxy.password", "tls.ca", "tls.certificate", "tls.key"];
const BATCH = ["batch.maxMessages", "batch.maxBytes", "batch.maxDelayMs"];
const HTTP = ["user", "password", ...BATCH, ...LIMITS, ...CONNECTION, "headers"];
const QUEUE = ["format", "tags", "contentType", "retained", "maxInFlight", ...LIMITS];
export const MQTT_CONNECTION = [
  "clientId", "user", "password", "mqttVersion", "keepAliveSeconds", "webSocket",
  "will.topic", "will.payload", "will.qos", "will.retained", "tls.alpn", ...CONNECTION,
];
const MQTT = ["qos", ...QUEUE, ...MQTT_CONNECTION, "headers"];
const AWS_LOGIN = ["clientId!", "tls.certificate!", "tls.key!"];
const ALARM_TEXT = "{status}: {name}: {text}";
/** @type {Omit<Kind, "title" | "description">} Once created, all these outputs are of the kind `template`. */
const TEMPLATE = {
  icon: "phone",
  isForPhone: true,
  apis: ["alarms"],
  main: ["uri!", "body!", "token"],
  more: ["contentType", "markup", "acceptRedirects", ...HTTP.filter((name) => !BATCH.includes(name))],
};

/** @type {Record<string, Kind>} */
export const KINDS = {
  http: {
    title: "HTTP endpoint",
    description: "POST each message, or batches of them, to a URL.",
    icon: "output",
    fields: {
      uri: { example: "https://hooks.example/in", hint: PLACEHOLDERS },
      format: { type: HEADER_FORMATS },
    },
    main: ["uri!", "batch.encoding", "headers"],
    more: ["format", "tags", "contentType", "token", "gzip", "acceptRedirects", ...HTTP],
  },
  mqtt: {
    title: "MQTT broker",
    description: "Publish to Mosquitto, EMQX, HiveMQ or any other broker.",
    icon: "explorer",
    fields: { uri: { example: "mqtts://broker.example/site1/{device}/{type}", hint: PLACEHOLDERS } },
    defaults: { format: "raw" },
    main: ["uri!", "user", "password"],
    more: MQTT,
  },
  homeassistant: {
    title: "Home Assistant",
    description: "Show Modbus, polled, decoded and computed values in Home Assistant.",
    icon: "device",
    hasNoQueue: true,
    fields: {
      uri: { label: "Broker", example: "This gateway", hint: "Or Home Assistant's own, as mqtt://192.168.1.5." },
      user: { needs: "uri" },
      password: { needs: "uri" },
      setValues: {
        label: "Devices that it may set",
        type: "list-or-all",
        example: "None",
        hint: "Their IDs, or * for all. Home Assistant's user needs a permission that names the command topics, " +
          "tidegate/+/+/+/set. At another broker, keep other clients from publishing there.",
      },
      gatewayId: { example: "Random", hint: "Part of each topic, unique per gateway." },
    },
    defaults: { format: "homeassistant" },
    main: ["uri", "user", "password", "devices", "setValues"],
    more: ["gatewayId", "discoveryPrefix", ...MQTT_CONNECTION.filter((name) => !name.startsWith("will."))],
  },
  influx: {
    title: "InfluxDB",
    description: "Write measurements, events and alarms as line protocol.",
    icon: "overview",
    defaults: { format: "influx" },
    setup: ["_server!", "_bucket!", "_org", "_token"],
    compose: ({ _server, _bucket, _org, _token }) => ({
      uri: _server.replace(/\/$/, "") + (_org ? `/api/v2/write?${new URLSearchParams({ org: _org, bucket: _bucket })}`
        : `/write?${new URLSearchParams({ db: _bucket })}`) + "&precision=ms",
      ...(_token && { headers: { Authorization: `Token ${_token}` } }),
    }),
    main: ["uri!", "headers"],
    more: ["tags", "gzip", ...HTTP],
  },
  ntfy: {
    ...TEMPLATE,
    title: "ntfy",
    description: "Send alarms to the ntfy app on a phone.",
    fields: { token: { label: "ntfy topic", hint: "A name that nobody can guess. Subscribe to it in the app." } },
    defaults: { format: "template", uri: "https://ntfy.sh/{token}", body: ALARM_TEXT },
    setup: ["token!", "uri!", "body!"],
  },
  telegram: {
    ...TEMPLATE,
    title: "Telegram",
    description: "Send alarms to a chat, through a bot of your own.",
    fields: { token: { label: "Bot token", hint: "From @BotFather." }, body: { label: "Message" } },
    defaults: { format: "template", uri: "https://api.telegram.org/bot{token}/sendMessage", body: ALARM_TEXT },
    setup: ["token!", "_chat!", "uri!", "body!"],
    compose: ({ _chat, body }) => ({ body: JSON.stringify({ chat_id: Number(_chat) || _chat.trim(), text: body }) }),
  },
  slack: {
    ...TEMPLATE,
    title: "Slack-style webhook",
    description: "Send alarms to a channel with an incoming webhook.",
    fields: { body: { label: "Message" } },
    defaults: { format: "template", markup: "slack", body: ALARM_TEXT },
    setup: ["_webhook!", "body!"],
    compose({ _webhook, body }) {
      const [, origin, token] = /^(https?:\/\/[^/]+)\/(.+)$/.exec(_webhook.trim()) ?? [];
      if (!token) throw new Error("Enter the whole webhook URL, which begins with https://.");
      return { uri: `${origin}/{token}`, token, body: JSON.stringify({ text: body, mrkdwn: false }) };
    },
  },
  template: {
    ...TEMPLATE,
    title: "HTTP with a body template",
    description: "POST text or JSON of your own for each message.",
    icon: "code",
    fields: { uri: { example: "https://hooks.example/{token}" } },
    defaults: { format: "template", body: ALARM_TEXT },
  },
  aws: {
    title: "AWS IoT Core",
    description: "Publish as a thing with a certificate, within AWS's limits.",
    icon: "upload",
    fields: { uri: { hint: PLACEHOLDERS } },
    defaults: { format: "raw", maxPerSecond: 80, maxInFlight: 20, maxMessageBytes: 131072 },
    setup: ["_endpoint!", "_topic!", ...AWS_LOGIN],
    compose: ({ _endpoint, _topic }) => ({ uri: `mqtts://${_endpoint}/${_topic}` }),
    main: ["uri!", "clientId", "tls.certificate", "tls.key"],
    more: MQTT,
  },
  azure: {
    title: "Azure IoT Hub",
    description: "Send as a device of the hub, with its symmetric key.",
    icon: "upload",
    defaults: { format: "raw", maxMessageBytes: 262144 },
    setup: ["_hub!", "clientId!", "sasKey!"],
    compose: ({ _hub, clientId }) => ({
      uri: `mqtts://${_hub}/devices/${encodeURIComponent(clientId)}/messages/events/` +
        "$.ct=application%252Fjson&$.ce=utf-8",
    }),
    main: ["uri!", "clientId!", "sasKey!"],
    more: ["sasTokenSeconds", ...MQTT.filter((name) => name !== "password")],
  },
  cumulocity: {
    title: "Cumulocity",
    description: "Forward devices and their data to a tenant, and relay its operations.",
    icon: "device",
    fields: { uri: { example: "https://example.cumulocity.com" } },
    apis: ["measurements", "events", "alarms", "managedobjects"],
    defaults: { format: "cumulocity" },
    main: ["uri!", "user", "password", "gatewayId!"],
    more: ["setValues", "operationPollSeconds", ...HTTP],
  },
  tidegate: {
    title: "Central Tidegate",
    description: "Forward devices and their data to a central gateway.",
    icon: "device",
    fields: { uri: { example: "https://example.com:8443" } },
    apis: ["measurements", "events", "alarms"],
    defaults: { format: "tidegate" },
    main: ["uri!", "user", "password"],
    more: ["setValues", "statusDetails", "series", "heartbeatSeconds", ...HTTP],
  },
  stream: {
    title: "Stream",
    description: "Write to a stream on this gateway, for its MQTT clients.",
    icon: "stream",
    role: "TIDEGATE_STREAM_DATA",
    fields: { uri: { example: "stream:weather/{source}/{api}", hint: PLACEHOLDERS } },
    main: ["uri!", "retained"],
    more: ["qos", ...QUEUE, "headers"],
  },
  kafka: {
    title: "Kafka",
    description: "Write to a topic of the Kafka cluster in the gateway's configuration.",
    icon: "topic",
    role: "TIDEGATE_STREAM_DATA",
    fields: { uri: { example: "kafka:readings" }, format: { type: HEADER_FORMATS } },
    main: ["uri!"],
    more: [...QUEUE, "headers"],
  },
};

/**
 * @param {any} push
 * @returns {string} A key of `KINDS`.
 */
export function kindOf({ uri, format, sasKey }) {
  if (Object.hasOwn(KINDS, format)) return format;
  if (sasKey) return "azure";
  if (/^mqtts:\/\/[^/]*\.amazonaws\.com[:/]/i.test(uri)) return "aws";
  return /^(mqtt|stream|kafka)/i.exec(uri)?.[1].toLowerCase() ?? "http";
}

/**
 * Formats headers or tags. Any other value is returned as it is.
 * @param {any} value
 * @param {string} separator
 */
export function pairsAsText(value, separator) {
  return value instanceof Object ? Object.entries(value).map((pair) => pair.join(": ")).join(separator) : value;
}

/**
 * @param {Field} field
 * @param {any} object
 */
export function valueOf({ name, scale }, object) {
  const value = name.split(".").reduce((parent, key) => parent?.[key], object);
  return value && scale ? value / scale : value;
}
