// Creates a stream, or changes its retention and tenants.

import { get, path, request } from "../../lib/api.js";
import { fill, h } from "../../lib/dom.js";
import { checkbox, field, fields, form, input, select } from "../../lib/form.js";
import { MIB } from "../../lib/format.js";
import { navigate } from "../../lib/page.js";
import { checkIsNew } from "../../lib/resources.js";
import { currentLogin } from "../../lib/session.js";
import { card, muted, notice, pageHeader, toast } from "../../lib/ui.js";

export const STREAMS = "/tidegate/v1/streams";

/** @type {[seconds: string, name: string][]} */
const UNITS = [["86400", "Days"], ["3600", "Hours"], ["60", "Minutes"], ["1", "Seconds"]];
const MAX_MIB = 2 ** 20;
const DEFAULTS = { retention: { seconds: 86_400, bytes: 100 * MIB } };

/** The settings that cannot change later. */
function layoutCard() {
  const wholeNumber = { type: "number", min: 1, max: 128 };
  return card({ title: "Fixed settings" },
    muted("These cannot change while the stream exists."),
    fields(
      field("Partitions", input("partitions", 4, { ...wholeNumber, required: true }),
        "Order holds within a partition."),
      field("Topic levels that select the partition", input("levels", 1, { ...wholeNumber, placeholder: "All" }),
        "Leave it blank for the whole topic, as in Kafka.")),
    checkbox("canRetain", "Keep the latest value of each topic", true));
}

/**
 * @param {import("../../lib/page.js").Page} page
 * @param {string} [name] Of the stream to change.
 */
export async function renderStreamForm({ root, signal }, name) {
  async function read() {
    const { retention, tenants } = name ? await get(STREAMS + path`/${name}`, {}, signal) : DEFAULTS;
    return { retention, tenants };
  }

  const opened = await read();
  const { retention, tenants } = opened;
  const [unit] = UNITS.filter(([seconds]) => retention.seconds % Number(seconds) === 0)[0];
  const back = name ? path`#/streams/${name}` : "#/streams";

  /** @param {Record<string, any>} values */
  async function submit(values) {
    const layout = !name && {
      canRetain: values.canRetain,
      partitions: Number(values.partitions),
      partitioner: values.levels ? { kind: "topicLevel", topicLevel: Number(values.levels) } : { kind: "kafkaDefault" },
    };
    const json = {
      ...layout,
      retention: { seconds: values.age * values.unit, bytes: Math.round(values.size * MIB) },
      // Always a list: a stream without one is open to every tenant.
      tenants: values.tenants.split(/[\s,]+/).filter(Boolean),
    };
    if (!name) await checkIsNew(STREAMS, "stream", values.name);
    const saved = await request("PUT", STREAMS + path`/${name ?? values.name}`, { json });
    toast(`Saved the stream ${saved.name}.`);
    navigate(path`#/streams/${saved.name}`);
  }

  const submitText = name ? "Save" : "Create stream";
  const amount = { type: "number", required: true };
  fill(root,
    pageHeader(name ? `Edit ${name}` : "New stream", { parent: [name ?? "Streams", back] }),
    h("div", { class: "narrow" },
      form({ submitText, submit, draftName: `stream:${name ?? ""}`, original: { opened, read }, cancel: back },
        card({ title: name ? "Access" : "Name and access" },
          !name && field("Name", input("name", "", { required: true }), "Lower-case letters, digits, - and _."),
          name && !tenants &&
            notice("warning", "This stream is open to all tenants. Saving restricts it to those that you list here."),
          field("Tenants", input("tenants", tenants?.join(", ") ?? currentLogin()?.tenant),
            "The tenants whose services may read and write, separated by commas. It does not apply to DSH clients.")),
        card({ title: "Retention" },
          muted("Records are deleted at either limit. Latest values stay."),
          fields(
            field("Maximum age", input("age", retention.seconds / Number(unit), { ...amount, min: 1, max: 1e9 })),
            field("Unit of the age", select("unit", UNITS, unit)),
            field("Maximum size in MiB",
              input("size", retention.bytes / MIB, { ...amount, min: 1 / 16, max: MAX_MIB, step: "any" })))),
        !name && layoutCard())));
}
