// The operations of a device.

import { get, path, request } from "../../lib/api.js";
import { deviceName } from "../../lib/devices.js";
import { h, isolate } from "../../lib/dom.js";
import { field, formDialog, input, textArea } from "../../lib/form.js";
import { sentenceCase } from "../../lib/format.js";
import { parseJsonField } from "../../lib/json.js";
import { keepLoaded } from "../../lib/live.js";
import { hasRole } from "../../lib/session.js";
import { pageFrom, pageQuery, pagedTable } from "../../lib/table.js";
import { badge, button, card, confirmAction, emptyState, notice, showError, timeAgo, toast } from "../../lib/ui.js";
import { jsonButton } from "./common.js";

const OPERATIONS = "/devicecontrol/operations";
const COMMON_FIELDS = [
  "id", "self", "deviceId", "deviceName", "creationTime", "status", "description", "failureReason",
];
const EXAMPLE = '{"c8y_Command": {"text": "uptime"}}';

/** @type {Record<string, import("../../lib/ui.js").Tone>} */
const TONES = { PENDING: "warning", EXECUTING: "info", SUCCESSFUL: "good", FAILED: "bad" };

/** @param {any} operation */
function describe(operation) {
  const fragments = Object.keys(operation).filter((name) => !COMMON_FIELDS.includes(name)).join(", ");
  return [
    h("strong", null, operation.description || "Operation"),
    h("small", { class: "detail" }, fragments),
  ];
}

/**
 * @param {import("../../lib/page.js").Page} page
 * @param {any} device
 */
export async function operationCard({ signal }, device) {
  const mayControl = hasRole("DEVICE_CONTROL_ADMIN");
  const supported = [device.c8y_SupportedOperations ?? []].flat();

  /** @param {object} fields */
  async function create(fields) {
    await request("POST", OPERATIONS, { json: { ...fields, deviceId: device.id } });
    toast("The operation is waiting for the device.");
    list.refresh(1).catch(showError);
  }

  async function restart() {
    const consequence = [isolate(deviceName(device)), " restarts when it receives the operation."];
    if (await confirmAction("Restart the device?", consequence, "Restart")) {
      await create({ description: "Restart", c8y_Restart: {} });
    }
  }

  const sendCustom = () => formDialog("Send an operation", {
    submitText: "Send",
    draftName: `operation:${device.id}`,
    async submit({ description, fragments }, close) {
      const fields = parseJsonField("The operation", fragments);
      if (fields?.constructor !== Object) {
        throw new Error(`The operation must be a JSON object, such as ${EXAMPLE}.`);
      }
      await create({ description: description || undefined, ...fields });
      close();
    },
  },
  supported.length === 0 && notice("warning", "This device declares no operations, so this one may stay pending. ",
    "To switch a device behind an input, set up commands on that input."),
  field("Description", input("description")),
  field("Operation", textArea("fragments", "", { required: true, rows: 6, placeholder: EXAMPLE }),
    "A JSON object with the fragments that the device understands."));

  /** @param {any} operation */
  async function cancel(operation) {
    const target = OPERATIONS + path`/${operation.id}`;
    // The row can be some seconds old, and the device's own result must not be overwritten.
    if ((await get(target)).status === "PENDING") {
      await request("PUT", target, { json: { status: "FAILED", failureReason: "Cancelled in the console." } });
    } else {
      toast("Too late: the device has already started this operation.", "warning");
    }
    await list.refresh();
  }

  const list = pagedTable({
    columns: [
      { title: "Operation", cell: describe },
      { title: "Status", cell: ({ status, failureReason }) => [
        badge(sentenceCase(status), TONES[status]),
        typeof failureReason === "string" && h("small", { class: "detail" }, failureReason),
      ] },
      { title: "Created", cell: (operation) => timeAgo(operation.creationTime) },
      { title: "Actions", kind: "actions", cell: (operation) => [
        mayControl && operation.status === "PENDING" && button("Cancel", () => cancel(operation), { small: true }),
        jsonButton("Operation", operation),
      ] },
    ],
    load: async (page) =>
      pageFrom(await get(OPERATIONS, { deviceId: device.id, revert: true, ...pageQuery(page) }, signal), "operations"),
    empty: () => emptyState("play", "No operations",
      "An operation is a command for the device. It stays pending until the device fetches it."),
  });
  await keepLoaded(list, signal);
  const actions = mayControl && [
    supported.includes("c8y_Restart") && button("Restart", restart),
    button("Send an operation", sendCustom, { icon: "plus" }),
  ];
  return card({ title: "Operations", actions }, list.element);
}
