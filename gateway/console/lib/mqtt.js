// MQTT topic filters, and the command that publishes a first message.

import { currentLogin } from "./session.js";

/** @typedef {{port: number, tls: boolean, loopback: boolean}} Listener */

/**
 * Whether an MQTT filter selects a topic.
 * @param {string} filter
 * @param {string} topic
 */
export function matchesFilter(filter, topic) {
  const [expected, levels] = [filter.split("/"), topic.split("/")];
  if (topic.startsWith("$") && /^[+#]/.test(filter)) return false;
  const isOpen = expected.at(-1) === "#";
  if (isOpen) expected.pop();
  const fits = isOpen ? levels.length >= expected.length : levels.length === expected.length;
  return fits && expected.every((level, index) => level === "+" || level === levels[index]);
}

/**
 * Whether some topic matches both filters.
 * @param {string} first
 * @param {string} second
 */
export function filtersOverlap(first, second) {
  const [a, b] = [first.split("/"), second.split("/")];
  if ([a[0], b[0]].some((level) => level.startsWith("$")) && a[0] !== b[0]) return false;
  for (let index = 0; index < Math.max(a.length, b.length); index++) {
    const levels = [a.at(index), b.at(index)];
    if (levels.includes("#")) return true;
    if (levels.includes(undefined) || (levels[0] !== levels[1] && !levels.includes("+"))) return false;
  }
  return true;
}

/** @param {string} text */
function shellWord(text) {
  return /^[\w./:@-]+$/.test(text) ? text : `'${text.replaceAll("'", "'\\''")}'`;
}

/** @param {Listener | null} [listener] Absent if the user may not see it. */
export function publishCommand(listener) {
  const { tenant, user = "" } = currentLogin() ?? {};
  const ownHost = location.hostname.replace(/^\[|\]$/g, "");
  const isElsewhere = listener?.loopback && !["127.0.0.1", "::1", "localhost"].includes(ownHost);
  const command = [
    `mosquitto_pub -h ${shellWord(isElsewhere ? "localhost" : ownHost)}`,
    listener && `-p ${listener.port}`,
    listener?.tls && "--cafile ca.pem",
    `-u ${shellWord(tenant === "edge" ? user : `${tenant}/${user}`)} -P "$TIDEGATE_PASSWORD"`,
    `-q 1 -t hall/sensor1 -m '{"temperature":21.5}'`,
  ].filter(Boolean).join(" ");
  const advice = "Point a device at the broker, or set TIDEGATE_PASSWORD to your password and run this";
  return { command, advice: `${advice}${isElsewhere ? " on the gateway's own machine" : ""}:` };
}
