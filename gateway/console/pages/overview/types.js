// The response of `/tidegate/v1/overview`. `docs/openapi.json` says which roles each optional part needs.

/** @import { Listener } from "../../lib/mqtt.js" */

/**
 * @template Item
 * @typedef {{total: number, items: Item[]}} List
 */
/** @typedef {{count: number, rate: number}} Counter */
/**
 * @typedef {{part: string, state: string, about: string, summary?: string, subject?: {kind: string, name: string},
 *   remedy?: string, awaitsApproval?: boolean}} Check
 */
/**
 * @typedef {{protocol: string, tenant: string | null, reason: string, about: string, count: number, ageSeconds: number,
 *   isProblem: boolean, hasLoggedIn: boolean, user?: string | null, address?: string,
 *   clientId?: string | null}} RefusedLogin
 */
/** @typedef {{isWell: boolean, parts: Check[], refusedLogins: RefusedLogin[]}} Health */
/** @typedef {Record<"critical" | "major" | "minor" | "warning", number>} Alarms */
/**
 * @typedef {{name: string, source: string, topic: string, decoder: string, state: string, received: number,
 *   rate: number, waitingMessages: number, heldMessages: number}} Input
 * @typedef {{name: string, state: string, push: boolean, clients?: number, messages?: number, rate?: number,
 *   output?: {id: string, endpoint: string}}} Consumer
 * @typedef {{name: string, persistence: string, state: string, subscriptions: number, rate?: number, messages?: number,
 *   bytes?: number, firstSubscription?: {id: string, apis: string[], plugins: string[]},
 *   consumers: List<Consumer>, output?: string}} Topic `output` names the output that owns the queue.
 * @typedef {{origin: string, name?: string, id?: string, kind: string, reason: string, count: number,
 *   rate?: number}} Loss
 * @typedef {{usedBytes: number, capacityBytes: number, availableBytes: number | null, fullInSeconds: number | null,
 *   hasForecast: boolean, whenFull: string, retention: import("../../lib/retention.js").Retention}} Disk
 */
/**
 * @typedef {object} Overview
 * @property {string} time
 * @property {Health} [health]
 * @property {string} [version]
 * @property {number} [uptimeSeconds]
 * @property {number} [devices]
 * @property {Alarms} [alarms]
 * @property {Disk} [disk]
 * @property {Record<string, Counter>} [traffic]
 * @property {number} [backlog]
 * @property {{clients: number, retainedMessages: number, published: number, rate: number,
 *   listener?: Listener | null}} [mqtt]
 * @property {List<Input>} [inputs]
 * @property {List<Topic> & {subscriptions: number, consumers: number, outputs: number}} [topics]
 * @property {List<Loss>} [losses]
 */

export {};
