// Reads and controls an oven with a text protocol. Settings: {"device": "oven"}.
// The oven answers `READ` with its temperature and its target, such as `21.5 20`. `SET 22` changes the target.

const POLL_MS = 5000;

/**
 * @typedef {object} Context
 * @property {{device?: string}} settings
 * @property {(data: string | Uint8Array | number[]) => void} send
 * @property {() => void} discardUnread
 * @property {(delayMs: number | null) => void} setTimer
 * @property {(device: string, values: object) => void} report
 */

/** After so long without a report, the gateway opens a new connection. */
export const silenceSeconds = 30;

/** @param {Context} context */
export function onOpen(context) {
  onTimer(context);
}

/** @param {Context} context */
export function onTimer(context) {
  // The rest of a truncated answer must not become the start of the next one.
  context.discardUnread();
  context.send("READ\n");
  context.setTimer(POLL_MS);
}

/**
 * @param {string} line
 * @param {Context} context
 */
export function onLine(line, context) {
  const answer = /^(-?\d+(?:\.\d+)?) (\d+(?:\.\d+)?)$/.exec(line);
  if (answer === null) return;
  context.report(context.settings.device ?? "oven", {
    temperature: { value: Number(answer[1]), unit: "°C" },
    target: { value: Number(answer[2]), unit: "°C" },
  });
}

// Delete the rest if your device takes no commands.

/** A command succeeds when the driver reports the new value. */
export const commands = { target: { type: "number", min: 0, max: 250, unit: "°C" } };

/**
 * @param {{name: string, value: number}} command
 * @param {Context} context
 */
export function onCommand(command, context) {
  context.send(`SET ${command.value}\n`);
}
