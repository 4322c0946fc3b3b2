// The download of the site file.

import { get, send } from "./api.js";
import { h } from "./dom.js";
import { button, code, codeBlock, dialog, download, muted, notice, row } from "./ui.js";

/**
 * The site as JSON has each file in the version that the site file means.
 * @param {string} name
 */
async function saveIncludedFile(name) {
  const { plugins = {}, tables = {} } = await get("/tidegate/v1/site");
  const item = [...Object.values(plugins), ...Object.values(tables)].find(({ file }) => file === name);
  if (!item) throw new Error(`The site no longer has ${name}. Download the site file again.`);
  download(name, Uint8Array.from(atob(item.contentBase64), (char) => char.charCodeAt(0)));
}

/** @param {AbortSignal} signal */
export function siteFileButton(signal) {
  return button("Download the site file", async () => {
    const response = await send("GET", "/tidegate/v1/site", { headers: { Accept: "application/toml" }, signal });
    const toml = await response.text();
    const files = [...toml.matchAll(/^\[(?:plugins|tables)\..*\]\nfile = "(.*)"$/gm)].map(([, name]) => name);
    dialog("Site file", (close) => [
      h("p", null, "It describes this gateway's setup, such as its inputs, outputs and plugins. ",
        code("tidegate apply site.toml"), " sets up a gateway from it."),
      files.length > 0 && notice("warning",
        h("p", null, "It does not contain your scripts, components and tables. Save these files beside it:"),
        row(
          files.map((name) => button(name, () => saveIncludedFile(name), { icon: "download", small: true })))),
      codeBlock(toml || "# Nothing is set up yet."),
      muted("Secrets are not in the file: it names an environment variable for each."),
      h("div", { class: "row end" }, button("Close", close),
        button("Save site.toml", () => download("site.toml", toml), { kind: "primary", icon: "download" })),
    ]);
  }, { icon: "download" });
}
