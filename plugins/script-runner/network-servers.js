// The downlink messages of ChirpStack and The Things Stack (TTN), and the events that say what became of them.
//
// A downlink's topic comes from the topic of an uplink, never from its payload: the broker has checked that the sender
// may publish there.

import { EngineDate } from "./runner.js";

export const DOWNLINK_FILTERS = ["application/+/device/+/command/down", "v3/+/devices/+/down/push"];

const CHIRPSTACK_DEVICE = /^application\/[^/]+\/device\/([\da-f]{16})\//i;
const TTN_DEVICE = /^v3\/[^/]+\/devices\/[^/]+\//;
const CORRELATION_ID = /^tidegate:command:(\d{1,16})$/;

/**
 * @typedef {{id: number, fPort: number, data: string, confirmed: boolean, deadline: number}} Downlink
 * @typedef {{id: number, failure?: string}} DownlinkResult
 */

/** @param {string} uplinkTopic */
export function downlinkTopic(uplinkTopic) {
  const chirpstack = CHIRPSTACK_DEVICE.exec(uplinkTopic);
  if (chirpstack) return `${chirpstack[0]}command/down`;
  const ttn = TTN_DEVICE.exec(uplinkTopic);
  return ttn ? `${ttn[0]}down/push` : undefined;
}

/**
 * @param {string} topic
 * @param {Downlink} downlink
 */
export function downlinkMessage(topic, { id, fPort, data, confirmed, deadline }) {
  const devEui = CHIRPSTACK_DEVICE.exec(topic)?.[1];
  if (devEui === undefined) {
    const downlink = { f_port: fPort, frm_payload: data, confirmed, priority: "NORMAL" };
    return { downlinks: [{ ...downlink, correlation_ids: [`tidegate:command:${id}`] }] };
  }
  // ChirpStack needs a UUID that is unique among all its devices, which other gateways may also command.
  const uuid = (devEui + id.toString(16).padStart(16, "0")).replace(/^(.{8})(.{4})(.{4})(.{4})/, "$1-$2-$3-$4-");
  return { id: uuid, devEui, confirmed, fPort, data, expiresAt: new EngineDate(deadline).toISOString() };
}

/**
 * Returns nothing unless the event ends a downlink of the gateway.
 * @param {Record<string, any>} event
 */
export function downlinkResult(event) {
  const result = event.deviceInfo ? chirpstackResult(event) : ttnResult(event);
  return Number.isSafeInteger(result?.id) ? result : undefined;
}

/**
 * @param {Record<string, any>} event
 * @returns {DownlinkResult | undefined}
 */
function chirpstackResult(event) {
  const digits = String(event.queueItemId ?? event.context?.queue_item_id).replaceAll("-", "");
  if (digits.slice(0, 16) !== event.deviceInfo.devEui) return undefined;
  const id = Number(`0x${digits.slice(16)}`);
  if (event.level === "ERROR") return { id, failure: `ChirpStack reported: ${event.description}` };
  // `txack` means only that a radio gateway has accepted the downlink.
  if (event.queueItemId === undefined || "gatewayId" in event || "downlinkId" in event) return undefined;
  // Some versions leave out fields that are false.
  return event.acknowledged === true ? { id } : { id, failure: "the device did not acknowledge the downlink" };
}

/**
 * `downlink_nack` is not a result, because TTN then queues the downlink again.
 * @param {Record<string, any>} event
 * @returns {DownlinkResult | undefined}
 */
function ttnResult({ downlink_ack: acknowledged, downlink_failed: failed }) {
  const correlationIds = (acknowledged ?? failed?.downlink)?.correlation_ids;
  if (!Array.isArray(correlationIds)) return undefined;
  const id = Number(correlationIds.map((text) => CORRELATION_ID.exec(text)).find(Boolean)?.[1]);
  if (acknowledged) return { id };
  return { id, failure: `TTN reported: ${failed.error?.message_format ?? failed.error?.name ?? "an error"}` };
}
