// Requests of new devices for their own credentials.

import { get, path, request, requestWithPassword } from "../../lib/api.js";
import { deleteButton } from "../../lib/delete-button.js";
import { fill, h, isolate } from "../../lib/dom.js";
import { field, formDialog, input, passwordInput } from "../../lib/form.js";
import { count } from "../../lib/format.js";
import { keepLoaded } from "../../lib/live.js";
import { hasRole } from "../../lib/session.js";
import { pageFrom, pageQuery, pagedTable } from "../../lib/table.js";
import { badge, button, card, emptyState, pageHeader, showError, timeAgo, toast } from "../../lib/ui.js";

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
   * @param {HTMLElement[]} controls
   * @param {(values: Record<string, string>) => Promise<unknown>} send
   */
  const ask = (title, submitText, controls, send) => formDialog(title, {
    submitText,
    async submit(values, close) {
      await send(values);
      close();
      list.refresh().catch(showError);
    },
  }, ...controls);

  const register = () => ask("Register a device", "Register", [
    field("Device ID", input("id", "", { required: true }), "The ID that the device sends, such as its serial number."),
    field("Your own password", passwordInput("password"), "Needed only for a device whose user was removed."),
  ], ({ id, password }) => {
    const json = { id: id.trim() };
    return password ? requestWithPassword(password, "POST", REQUESTS, json) : request("POST", REQUESTS, { json });
  });

  const passwordField = () => field("Your own password", passwordInput("password", "", { required: true }),
    "Needed because an accepted device gets its own user and password.");

  /** @param {string} id */
  const accept = (id) => ask("Accept the device", "Accept", [
    // The list does not say which devices have sent a token.
    field("Security token", input("securityToken", ""),
      ["Only if ", isolate(id), " has sent one. It may be printed on the device."]),
    passwordField(),
  ], ({ securityToken, password }) => {
    const json = { status: "ACCEPTED", securityToken: securityToken || undefined };
    return requestWithPassword(password, "PUT", REQUESTS + path`/${id}`, json);
  });

  const acceptAll = () => ask("Accept all devices?", "Accept all", [passwordField()], async ({ password }) => {
    /** @type {{successful: boolean}[]} */
    const outcomes = await requestWithPassword(password, "POST", `${REQUESTS}/acceptAll`);
    const skipped = outcomes.filter(({ successful }) => !successful).length;
    const rest = skipped > 0 ? ` Skipped ${count(skipped, "device")} that sent a security token.` : "";
    toast(`Accepted ${count(outcomes.length - skipped, "device")}.${rest}`, skipped > 0 ? "warning" : "good");
  });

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
    card({}, list.element));
}
