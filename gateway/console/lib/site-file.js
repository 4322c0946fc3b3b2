// The download of the site file.

import { send } from "./api.js";
import { h } from "./dom.js";
import { button, codeBlock, dialog, download } from "./ui.js";

/** @param {AbortSignal} signal */
export function siteFileButton(signal) {
  return button("Download the site file", async () => {
    const response = await send("GET", "/tidegate/v1/site", { headers: { Accept: "application/toml" }, signal });
    const toml = await response.text();
    dialog("Site file", (close) => [
      h("p", null, "It describes the plugins, inputs, subscriptions, topics and outputs. ",
        h("code", null, "tidegate apply site.toml"), " sets up a gateway from it."),
      codeBlock(toml || "# Nothing is set up yet."),
      h("p", { class: "muted" },
        "Secrets are not in the file: it names an environment variable for each. It also only names the files of " +
        "uploaded plugins. Download those from the page Plugins and save them beside it under these names, or run ",
        h("code", null, "tidegate export --output site.toml"), "."),
      h("div", { class: "row end" }, button("Close", close),
        button("Save site.toml", () => download("site.toml", toml), { kind: "primary", icon: "download" })),
    ]);
  }, { icon: "download" });
}
