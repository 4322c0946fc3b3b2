// Requests of new devices for their own credentials.

import { ApiError, get, path, request } from "../../lib/api.js";
import { deleteButton } from "../../lib/delete-button.js";
import { fill, h, isolate } from "../../lib/dom.js";
import { field, formDialog, input } from "../../lib/form.js";
import { count } from "../../lib/format.js";
import { keepLoaded } from "../../lib/live.js";
import { hasRole } from "../../lib/session.js";
import { pageFrom, pageQuery, pagedTable } from "../../lib/table.js";
import { badge, button, card, confirmAction, emptyState, pageHeader, showError, timeAgo, toast } from "../../lib/ui.js";
import { sectionTabs } from "./common.js";

const REQUESTS = "/devicecontrol/newDeviceRequests";

/** @type {Record<string, [text: string, tone: import("../../lib/ui.js").Tone]>} */
const STATUSES = {
  WAITING_FOR_CONNECTION: ["Waiting for the device", "neutral"],
  PENDING_ACCEPTANCE: ["Ready to accept", "warning"],
  ACCEPTED: ["Accepted", "good"],
};

/** @param {import("../../lib/page.js").Page} page */
export async function renderRegistrations({ root, signal }) {
  const mayRegister = hasRole("DEVICE_CONTROL_ADMIN");

  /**
   * @param {string} title
   * @param {string} submitText
   * @param {HTMLElement} control
   * @param {(values: Record<string, string>) => Promise<unknown>} send
   */
  const ask = (title, submitText, control, send) => formDialog(title, {
    submitText,
    async submit(values, close) {
      await send(values);
      close();
      list.refresh().catch(showError);
    },
  }, control);

  const register = () => ask("Register a device", "Register",
    field("Device ID", input("id", "", { required: true }), "The ID that the device sends, such as its serial number."),
    ({ id }) => request("POST", REQUESTS, { json: { id: id.trim() } }));

  /** @param {string} id */
  async function accept(id) {
    const send = (values = {}) => request("PUT", REQUESTS + path`/${id}`, { json: { status: "ACCEPTED", ...values } });
    try {
      await send();
    } catch (error) {
      // The list does not say which devices have sent a token.
      if (!(error instanceof ApiError && error.message.includes("securityToken"))) throw error;
      const hint = [isolate(id), " has sent a token. It may be printed on the device."];
      const token = field("Security token", input("securityToken", "", { required: true }), hint);
      ask("Accept the device", "Accept", token, send);
    }
    await list.refresh();
  }

  async function acceptAll() {
    const consequence = "Every device that is ready to accept gets its own user and password.";
    if (!(await confirmAction("Accept all devices?", consequence, "Accept all"))) return;
    /** @type {{successful: boolean}[]} */
    const outcomes = await request("POST", `${REQUESTS}/acceptAll`);
    const skipped = outcomes.filter(({ successful }) => !successful).length;
    const rest = skipped > 0 ? ` Skipped ${count(skipped, "device")} that sent a security token.` : "";
    toast(`Accepted ${count(outcomes.length - skipped, "device")}.${rest}`, skipped > 0 ? "warning" : "good");
    await list.refresh();
  }

  /** @param {string} id */
  const rejectButton = (id) => deleteButton({
    verb: ["Reject", "Rejected"],
    what: `the device ${id}`,
    consequence: "It gets no credentials, unless you register it again.",
    target: REQUESTS + path`/${id}`,
    onDeleted: refresh,
    inRow: true,
  });
  /** @type {() => Promise<void>} */
  const refresh = () => list.refresh();

  const list = pagedTable({
    columns: [
      { title: "Device ID", cell: ({ id }) => h("strong", null, id) },
      { title: "Status", cell: ({ status }) => badge(...STATUSES[status]) },
      { title: "Registered", cell: ({ creationTime }) => timeAgo(creationTime) },
      mayRegister && { title: "Actions", kind: "actions", cell: ({ id, status }) => [
        status === "PENDING_ACCEPTANCE" && button("Accept", () => accept(id), { small: true, kind: "primary" }),
        rejectButton(id),
      ] },
    ],
    load: async (page) => pageFrom(await get(REQUESTS, pageQuery(page), signal), "newDeviceRequests"),
    empty: () => emptyState("device", "No open registrations",
      "Register a device's ID, let the device ask for credentials as the bootstrap user, and then accept it here."),
  });
  await keepLoaded(list, signal);
  fill(root,
    pageHeader("Registrations", {
      description: "Give each device its own user and password.",
      actions: mayRegister &&
        [button("Accept all", acceptAll), button("Register a device", register, { kind: "primary", icon: "plus" })],
    }),
    sectionTabs("#/devices/registrations"),
    card({}, list.element));
}
