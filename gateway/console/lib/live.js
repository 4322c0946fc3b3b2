// Keeps a page up to date while it is visible.

import { ApiError, hooks, send } from "./api.js";

/** The usual interval at which a page reads its data again. */
export const REFRESH_MS = 3000;
const RECONNECT_MS = 2000;
/** The gateway sends a line at least every 5 seconds. */
const SILENCE_MS = 12_000;
/** After the silence, it takes this long to report a frozen gateway. */
const CONNECT_MS = 8000;

/**
 * Resolves after the delay, or as soon as the signal aborts.
 * @param {number} ms
 * @param {AbortSignal} signal
 * @returns {Promise<void>}
 */
function sleep(ms, signal) {
  return new Promise((resolve) => {
    const finish = () => {
      clearTimeout(timer);
      signal.removeEventListener("abort", finish);
      resolve();
    };
    const timer = setTimeout(finish, signal.aborted ? 0 : ms);
    signal.addEventListener("abort", finish);
  });
}

/**
 * Runs a task whenever the page becomes visible, and aborts it when the page is hidden.
 * @param {AbortSignal} signal
 * @param {(visible: AbortSignal) => Promise<void>} task
 */
function whileVisible(signal, task) {
  let controller = new AbortController();
  const restart = () => {
    controller.abort();
    controller = new AbortController();
    if (!document.hidden && !signal.aborted) void task(controller.signal);
  };
  document.addEventListener("visibilitychange", restart, { signal });
  signal.addEventListener("abort", restart);
  restart();
}

/** @type {unknown} The refresh whose refusal the shell shows. */
let refusedRefresh = null;

/**
 * Calls `refresh` at this interval, first after one interval. After an error, the page keeps its last data. The shell
 * says if the gateway is unreachable, or answers with 403 or 404.
 * @param {number} ms
 * @param {AbortSignal} signal
 * @param {() => unknown} refresh
 */
export function every(ms, signal, refresh) {
  const clearRefusal = () => refusedRefresh === refresh && hooks.onRefusedRefresh(refusedRefresh = null);
  signal.addEventListener("abort", clearRefusal);
  whileVisible(signal, async (visible) => {
    for (await sleep(ms, visible); !visible.aborted; await sleep(ms, visible)) {
      try {
        await refresh();
        clearRefusal();
      } catch (error) {
        if (signal.aborted) return;
        if (!(error instanceof ApiError)) reportError(error);
        else if ([403, 404].includes(error.status) && !refusedRefresh) {
          refusedRefresh = refresh;
          hooks.onRefusedRefresh(error);
        }
      }
    }
  });
}

/**
 * Reads one connection until it ends or falls silent.
 * @param {Record<string, string | boolean>} query
 * @param {AbortSignal} signal
 * @param {(line: any) => void} onLine
 */
async function readLines(query, signal, onLine) {
  const headers = { Accept: "application/x-ndjson" };
  const response = await send("GET", "/tidegate/v1/live", { query, headers, signal, timeoutMs: CONNECT_MS });
  const reader = response.body?.pipeThrough(new TextDecoderStream()).getReader();
  for (let rest = ""; reader; ) {
    const timer = setTimeout(() => reader.cancel(), SILENCE_MS);
    const { value, done } = await reader.read().finally(() => clearTimeout(timer));
    if (done) return;
    const lines = (rest + value).split("\n");
    rest = lines.pop() ?? "";
    for (const line of lines) {
      try {
        if (line !== "" && !signal.aborted) onLine(JSON.parse(line));
      } catch (error) {
        reportError(error);
      }
    }
  }
}

let currentStream = new AbortController();

/**
 * Follows `/tidegate/v1/live`, and reconnects as needed; each connection starts with a line of type `ready`. There is
 * only one connection, so this ends the previous call's.
 * @param {Record<string, string | boolean>} query
 * @param {AbortSignal} signal
 * @param {(line: any) => void} onLine
 * @param {(error: ApiError) => void} onRefused Called when the gateway refuses the stream. Attempts continue.
 */
export function follow(query, signal, onLine, onRefused) {
  currentStream.abort();
  currentStream = new AbortController();
  whileVisible(AbortSignal.any([signal, currentStream.signal]), async (visible) => {
    for (let delay = 0; !visible.aborted; delay = RECONNECT_MS) {
      try {
        await readLines(query, visible, onLine);
      } catch (error) {
        if (error instanceof ApiError && error.status !== 0) {
          onRefused(error);
          delay = 5 * RECONNECT_MS;
        }
      }
      // The first reconnect is immediate, so that the shell learns at once if the gateway is gone.
      await sleep(delay, visible);
    }
  });
}

/**
 * Fills a paged table, and keeps it up to date.
 * @param {{refresh: () => Promise<void>}} list
 * @param {AbortSignal} signal
 */
export async function keepLoaded(list, signal) {
  await list.refresh();
  every(REFRESH_MS, signal, list.refresh);
}
