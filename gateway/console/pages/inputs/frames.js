// The bytes that a driver last sent and received.

import { get } from "../../lib/api.js";
import { fill } from "../../lib/dom.js";
import { button, card, code, codeBlock, download, muted } from "../../lib/ui.js";

/**
 * The frames change only on request, because they would otherwise scroll away while the user reads them.
 * @param {string} target The input's path.
 * @param {any} input
 * @param {AbortSignal} signal
 */
export async function framesCard(target, { name, driver }, signal) {
  const block = codeBlock("");
  let text = "";

  async function refresh() {
    text = (await get(`${target}/frames`, {}, signal)).frames.join("\n");
    fill(block, text || "Nothing has been sent or received yet.");
    block.scrollTop = block.scrollHeight;
  }

  await refresh();
  const actions = [
    button("Refresh", refresh, { small: true }),
    button("Download", () => download(`${name}-frames.txt`, `${text}\n`), { small: true, icon: "download" }),
  ];
  const element = card({ title: "Last frames", actions },
    block,
    muted("The gateway sent the lines with >, and received those with <. To replay them, run ",
      code(`tidegate plugin try ${driver.plugin} --input ${name}`), ". Without ", code("--input"),
      ", it reads a downloaded file from standard input."));
  return { element, refresh };
}
