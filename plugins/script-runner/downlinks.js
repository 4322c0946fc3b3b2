// The setting `commands` of a LoRaWAN codec, which turns a value into the `data` of `encodeDownlink`.

import { encodeUtf8 } from "./encoding.js";
import { DOWNLINK_FILTERS, downlinkMessage, downlinkResult, downlinkTopic } from "./network-servers.js";
import { excerpt, report } from "./notices.js";
import { PayloadError, quote } from "./results.js";
import { hostCommands } from "./runner.js";
import { mapCommands, toSettable } from "./settables.js";
import { readSetting } from "./settings.js";
import { deviceOf } from "./uplink.js";

const VALUE = "{value}";
/** A class A device listens only after an uplink. */
const DEFAULTS = { confirmation: "acknowledgement", timeoutSeconds: 6 * 3600 };

/** @typedef {import("./template.js").MessageOrigin} MessageOrigin */

/** One entry of the setting. */
class DownlinkCommand {
  /**
   * @param {string} name
   * @param {Record<string, any>} fields
   */
  constructor(name, fields) {
    const otherFields = ["data", "fPort", ...(fields.type === "onOff" ? ["on", "off"] : [])];
    // The network server would queue a repeated command a second time.
    this.settable = toSettable(name, { ...DEFAULTS, ...fields, atMostOnce: true }, otherFields);
    this.fPort = readSetting(fields, "fPort", "a number", checkPort);
    this.on = fields.on ?? true;
    this.off = fields.off ?? false;
    this.template = fields.data ?? { [name]: VALUE };
    if (fields.type !== "button" && !JSON.stringify(this.template).includes(`"${VALUE}"`)) {
      throw new Error(`data: needs "${VALUE}" as the whole value of a field`);
    }
  }

  /**
   * Returns a copy, because codecs may change their argument.
   * @param {boolean | number | string} value
   */
  data(value) {
    const onOrOff = value ? this.on : this.off;
    const inserted = JSON.stringify(typeof value === "boolean" ? onOrOff : value);
    return JSON.parse(JSON.stringify(this.template), (_, part) => (part === VALUE ? JSON.parse(inserted) : part));
  }
}

export class Downlinks {
  #commands;
  #mapping;

  /**
   * @param {unknown} setting
   * @param {import("./series.js").SeriesMapping} mapping
   */
  constructor(setting, mapping) {
    if (mapping.device?.dependsOnEvent) {
      throw new Error("`device` cannot use a pointer or {topic}, because an acknowledgement must give the same name");
    }
    this.#commands = mapCommands(setting, (name, fields) => new DownlinkCommand(name, fields));
    this.#mapping = mapping;
  }

  declareDefaults() {
    if (this.#commands.length === 0) return;
    for (const filter of DOWNLINK_FILTERS) hostCommands.declareTopic(filter);
    hostCommands.declareDefaults(this.#commands.map(({ settable }) => settable));
  }

  /**
   * Tells the gateway where the downlinks of an uplink's device go.
   * @param {Record<string, any>} event
   * @param {MessageOrigin} message
   */
  declareDevice(event, message) {
    const topic = downlinkTopic(message.topic);
    if (topic === undefined) {
      report("commands", `no commands can be sent, because ${excerpt(message.topic)} is not a default topic of ` +
        "ChirpStack or TTN");
      return;
    }
    const isChirpstack3 = "devEUI" in event;
    const settables = isChirpstack3 ? this.#commands.map(({ settable }) => withoutAcknowledgement(settable)) : null;
    hostCommands.declare(this.#externalId(event, message), this.#mapping.idType, settables, topic);
  }

  /**
   * @param {Record<string, any>} event One that is not an uplink.
   * @param {MessageOrigin} message
   */
  reportResult(event, message) {
    const result = downlinkResult(event);
    if (result === undefined) return;
    const failure = result.failure?.toWellFormed();
    hostCommands.acknowledge(this.#externalId(event, message), this.#mapping.idType, result.id, failure);
  }

  /**
   * @param {Record<string, any>} event
   * @param {MessageOrigin} message
   */
  #externalId(event, message) {
    return this.#mapping.externalId({ scopes: [], message, devEui: deviceOf(event) });
  }

  /**
   * @param {import("./encoder.js").HostCommand} command
   * @param {(data: unknown) => Record<string, any> | undefined} encodeDownlink
   * @returns {import("./encoder.js").Encoded}
   */
  encode({ id, name, value, deadline, context: topic }, encodeDownlink) {
    const command = this.#commands.find(({ settable }) => settable.name === name);
    if (command === undefined) throw new PayloadError(`\`commands\` has no ${excerpt(name)}`);
    if (!topic) throw new PayloadError("the device's downlink topic is not known; wait for its next uplink");
    const result = encodeDownlink(command.data(value?.val ?? true));
    const data = toBase64(result?.bytes);
    const fPort = command.fPort ?? result?.fPort;
    if (fPort === undefined) throw new PayloadError("encodeDownlink returned no port; add `fPort` to the command");
    const confirmed = command.settable.confirmation === "acknowledgement";
    const message = downlinkMessage(topic, { id, fPort: checkPort(fPort), data, confirmed, deadline });
    return { topic, payload: encodeUtf8(JSON.stringify(message)) };
  }
}

/**
 * The acknowledgements of ChirpStack 3 do not identify their downlink.
 * @param {import("./settables.js").Settable} settable
 */
function withoutAcknowledgement(settable) {
  return settable.confirmation === "acknowledgement" ? { ...settable, confirmation: "sending" } : settable;
}

/** @param {any} port */
function checkPort(port) {
  if (Number.isInteger(port) && port >= 1 && port <= 255) return Number(port);
  throw new PayloadError(`the port must be a number from 1 to 255, not ${quote(port)}`);
}

/**
 * Many codecs answer data that they do not know with no bytes, or with -1 from `indexOf`.
 * @param {unknown} returned
 */
function toBase64(returned) {
  const bytes = Array.isArray(returned) || returned instanceof Uint8Array ? Array.from(returned) : [];
  if (bytes.length === 0 || !bytes.every((byte) => Number.isInteger(byte) && byte >= 0 && byte <= 255)) {
    throw new PayloadError(`encodeDownlink returned ${quote(returned)} as bytes; check the command's \`data\``);
  }
  return new Uint8Array(bytes).toBase64();
}
