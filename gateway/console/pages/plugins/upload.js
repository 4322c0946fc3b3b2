// The dialog that uploads a script or a component.

import { path, request } from "../../lib/api.js";
import { fill, h } from "../../lib/dom.js";
import { field, formDialog, input, select } from "../../lib/form.js";
import { bytes } from "../../lib/format.js";
import { navigate } from "../../lib/page.js";
import { PLUGINS } from "../../lib/resources.js";
import { notice, toast } from "../../lib/ui.js";

/** @import { Page } from "../../lib/page.js" */

/** @param {File} [file] */
function isScript(file) {
  return /\.[cm]?js$/i.test(file?.name ?? "");
}

/**
 * @param {Page} page
 * @param {string} [pluginName] The plugin that gets a new version.
 */
export function openUpload(page, pluginName) {
  const name = input("name", pluginName, { required: true, pattern: "[a-z][a-z0-9\\-]{0,63}", readonly: !!pluginName });
  const file = input("file", null, { type: "file", required: true, accept: ".js,.mjs,.wasm" });
  file.addEventListener("change", () => {
    name.value ||= file.files?.[0]?.name.replace(/\.\w+$/, "").toLowerCase().replace(/[^a-z0-9]+/g, "-") ?? "";
  });
  const worlds = ["decoder", "driver", "filter", "transform", "processor", "rule"];
  const world = field("Kind", select("world", [["", "Recognize it from the script"], ...worlds]));
  const progress = h("div", { role: "status", hidden: true });

  formDialog(pluginName ? "Upload a new version" : "Upload a plugin", {
    submitText: "Upload",
    update: (values) => (world.hidden = !isScript(values.file)),
    async submit(values, close) {
      progress.hidden = false;
      fill(progress, notice("info", `Uploading and compiling ${bytes(values.file.size)}. This can take minutes.`));
      const { version, configure } = await request("POST", PLUGINS, {
        query: { name: values.name, world: isScript(values.file) ? values.world : null },
        // Read first, so that a file that has changed on disk does not look like an unreachable gateway.
        body: await values.file.arrayBuffer(),
        headers: { "Content-Type": isScript(values.file) ? "text/javascript" : "application/wasm" },
      }).finally(() => (progress.hidden = true));
      close();
      toast([`Uploaded version ${version}.`, configure && ` It needs settings: ${configure}`]);
      if (pluginName) await page.reload();
      else if (!page.signal.aborted) navigate(path`#/plugins/${values.name}`);
    },
  },
  field("File", file, "JavaScript (.js), or a WebAssembly component (.wasm)."),
  field("Name", name, "Lower-case letters, digits and hyphens. Inputs and outputs keep their current version."),
  world, progress);
}
