// The form that creates or edits a subscription.

import { path, requestExactly } from "../../lib/api.js";
import { ON_FULL } from "../../lib/consumers.js";
import { DATA_KINDS, STATES_LABEL, checkIsNoNumber, deviceSearch } from "../../lib/devices.js";
import { fill, h, isolate } from "../../lib/dom.js";
import { checkbox, field, fields, form, input, select } from "../../lib/form.js";
import { navigate } from "../../lib/page.js";
import { pluginList, updateSelector } from "../../lib/plugin-list.js";
import { ON_FAULT, ON_FAULT_IN_MEMORY } from "../../lib/plugins.js";
import { PLUGINS, SUBSCRIPTIONS, getAll } from "../../lib/resources.js";
import { hasRole } from "../../lib/session.js";
import { card, confirmAction, muted, pageHeader, toast } from "../../lib/ui.js";
import { createSubscription } from "./save.js";

/** @import { Page } from "../../lib/page.js" */

const APIS = {
  ...DATA_KINDS,
  eventsWithChildren: "Events, also of children",
  alarmsWithChildren: "Alarms, also of children",
  "*": "Everything (*)",
};

/** @type {[string, string][]} The choices with the context `tenant`. An edit can switch between them. */
const TENANT_SCOPES = [["all", "All devices"], ["onlyDevice", "One device, by external ID"]];
/** @type {[string, string]} */
const SOURCE_SCOPE = ["source", "One device, from the device list"];

/** @param {any} subscription */
function shownSettings({ subscriptionFilter, fragmentsToCopy, tidegate }) {
  return { subscriptionFilter, fragmentsToCopy, tidegate };
}

/** @param {AbortSignal} signal */
function deviceField(signal) {
  const source = input("source", "", { required: true, pattern: "\\d+", title: "Only digits.", inputmode: "numeric" });
  const name = h("span");
  source.addEventListener("input", () => fill(name));
  const pick = (/** @type {any} */ device) => {
    source.value = device.id;
    source.dispatchEvent(new Event("input", { bubbles: true }));
    fill(name, device.name && isolate(device.name));
  };
  return h("fieldset", { class: "stack" },
    hasRole("INVENTORY_READ") && deviceSearch(signal, pick), field("Device ID", source, name));
}

/** @param {any} tidegate */
function onlyDeviceFields({ onlyDevice, onlyDeviceIdType }) {
  return h("fieldset", null, fields(
    field("External ID", input("onlyDevice", onlyDevice, { required: true }),
      "As shown on the device's page, or a number such as id:42. The device need not exist yet."),
    field("Type of the ID", input("onlyDeviceIdType", onlyDeviceIdType, { placeholder: "Any" }))));
}

/**
 * Asks before a second subscription feeds a queue.
 * @param {string} name
 * @param {boolean} isInMemory
 */
async function confirmSharedQueue(name, isInMemory) {
  const namesakes = await getAll(SUBSCRIPTIONS, undefined, { subscription: name });
  if (!namesakes.some(({ nonPersistent }) => Boolean(nonPersistent) === isInMemory)) return true;
  const consequence = `There is already a subscription ${name}. Both would feed one queue, ` +
    "so its consumers would get a message twice if both select it.";
  return confirmAction("Add to the same queue?", consequence, "Add");
}

/**
 * @param {Page} page
 * @param {string | null} id `null` for a new subscription.
 */
export async function renderForm({ root, signal }, id) {
  const load = () => requestExactly("GET", SUBSCRIPTIONS + path`/${id ?? ""}`, { signal });
  const blank = { subscriptionFilter: { apis: ["measurements"] }, tidegate: { includeStates: true } };
  const [current, plugins] = await Promise.all([id ? load() : blank, getAll(PLUGINS, signal)]);
  const { subscriptionFilter = {}, tidegate = {} } = current;
  /** @type {string[]} */
  const currentApis = subscriptionFilter.apis ?? ["*"];
  const currentFragments = current.fragmentsToCopy?.join(", ") ?? "";

  const scopes = id ? TENANT_SCOPES : [...TENANT_SCOPES, SOURCE_SCOPE];
  const scope = field("Devices", select("scope", scopes, tidegate.onlyDevice ? "onlyDevice" : "all"));
  const device = deviceField(signal);
  const onlyDevice = onlyDeviceFields(tidegate);
  const includeStates = checkbox("includeStates", STATES_LABEL, tidegate.includeStates);
  const apiBoxes = Object.entries(APIS)
    .filter(([api]) => api !== "*" || currentApis.includes(api))
    .map(([api, label]) => ({ api, box: checkbox(`api:${api}`, label, currentApis.includes(api)) }));
  const filters = pluginList("filter", tidegate.filters ?? [], plugins);
  const transforms = pluginList("transform", tidegate.transforms ?? [], plugins);
  const inventoryUpdates =
    checkbox("inventoryUpdates", "Include updates and deletions, not only new devices", tidegate.inventoryUpdates);
  const policies = Object.entries(ON_FULL).map(([policy, text], index) =>
    /** @type {[string, string]} */ ([index === 0 ? "" : policy, text]));
  const onFull = field("When a new queue is full", select("onFull", policies), "An existing queue keeps its settings.");
  const onFault = field("If a plugin fails",
    select("onFault", [["", "Default"], ...Object.entries(ON_FAULT)], tidegate.onFault),
    "By default, the message is set aside. A subscription from Cumulocity's API holds the device's messages.");
  const onFaultInMemory = field("If a plugin fails on a message in memory",
    select("onFaultInMemory", Object.entries(ON_FAULT_IN_MEMORY), tidegate.onFault === "pass" ? "pass" : "drop"),
    "Only a queue on disk can keep the message.");

  /** @param {Record<string, any>} values */
  function update(values) {
    const isForDevice = values.scope === "source" || current.context === "mo";
    device.hidden = device.disabled = !isForDevice;
    onlyDevice.hidden = onlyDevice.disabled = values.scope !== "onlyDevice";
    includeStates.hidden = isForDevice;
    for (const { api, box } of apiBoxes) box.hidden = api.endsWith("WithChildren") && !isForDevice;
    inventoryUpdates.hidden = isForDevice || !(values["api:managedobjects"] || values["api:*"]);
    onFull.hidden = values.nonPersistent || !hasRole("TIDEGATE_OPERATOR");
    onFault.hidden = Boolean(values.nonPersistent || current.nonPersistent);
    onFaultInMemory.hidden = !onFault.hidden;
    filters.sync();
    transforms.sync();
  }

  /** @param {Record<string, any>} values */
  async function submit(values) {
    const apis = apiBoxes.filter(({ api, box }) => !box.hidden && values[`api:${api}`]).map(({ api }) => api);
    if (apis.length === 0) throw new Error("Choose at least one kind of data.");
    const fragments = /** @type {string} */ (values.fragments).split(",").map((name) => name.trim()).filter(Boolean);
    const settings = {
      subscriptionFilter: { ...subscriptionFilter, apis, typeFilter: values.typeFilter || undefined },
      // The name of a fragment can contain a comma.
      fragmentsToCopy: values.fragments === currentFragments ? current.fragmentsToCopy
        : fragments.length > 0 ? fragments : undefined,
      // An update replaces the whole object, so the fields that the form lacks are sent back.
      tidegate: {
        ...tidegate,
        onlyDevice: onlyDevice.hidden ? undefined : values.onlyDevice,
        onlyDeviceIdType: (!onlyDevice.hidden && values.onlyDeviceIdType) || undefined,
        includeStates: includeStates.hidden ? undefined : Boolean(values.includeStates),
        filters: filters.read(),
        transforms: transforms.read(),
        onFault: onFault.hidden ? values.onFaultInMemory : values.onFault || undefined,
        inventoryUpdates: (!inventoryUpdates.hidden && values.inventoryUpdates) || undefined,
      },
    };
    const { subscription, nonPersistent } = values;
    const context = values.scope === "source" ? "mo" : "tenant";
    const source = context === "mo" ? { id: values.source } : undefined;
    const { onlyDevice: address, onlyDeviceIdType: idType } = settings.tidegate;
    if (address && !idType && address !== tidegate.onlyDevice) await checkIsNoNumber(address);
    if (!id && !(await confirmSharedQueue(subscription, Boolean(nonPersistent)))) return;
    if (id) await updateSelector(path`/tidegate/v1/subscriptions/${id}`, settings);
    const savedId =
      id ?? await createSubscription({ ...settings, subscription, context, source, nonPersistent }, values.onFull);
    toast("Saved the subscription.");
    navigate(path`#/subscriptions/${savedId}`);
  }

  const back = id ? path`#/subscriptions/${id}` : "#/subscriptions";
  const name = field("Name", input("subscription", "", { required: true, pattern: "[A-Za-z0-9][\\w\\-]{0,254}" }),
    "Letters, digits, - and _, starting with a letter or a digit. Subscriptions with one name feed one queue.");
  const element = form({
    submitText: id ? "Save" : "Create subscription",
    draftName: `subscription:${id}`,
    original: id ? { opened: shownSettings(current), read: async () => shownSettings(await load()) } : undefined,
    cancel: back,
    submit,
    update,
  },
  card({ title: "Selection" },
    current.context !== "mo" && [fields(!id && name, scope), onlyDevice],
    !id && device,
    h("fieldset", null, h("legend", null, "Data"),
      apiBoxes.map(({ box }) => box), includeStates, h("div", null, inventoryUpdates)),
    fields(
      field("Types", input("typeFilter", subscriptionFilter.typeFilter, { placeholder: "All" }),
        "One type, or several as 'one' or 'another'."),
      field("Fragments to keep", input("fragments", currentFragments, { placeholder: "All" }),
        "Separated by commas, such as c8y_Temperature."))),
  card({ title: "Filters" },
    muted("A message is forwarded only if it passes all of them."), filters.element),
  card({ title: "Transforms" },
    muted("They change or aggregate the messages, in this order."), transforms.element),
  card({ title: "Reliability" },
    fields(onFault, onFaultInMemory, !id && onFull),
    !id && checkbox("nonPersistent", "Keep messages only in memory (non-persistent)")));
  element.classList.add("narrow");
  const title = id ? "Edit subscription" : "New subscription";
  fill(root, pageHeader(title, { parent: [current.subscription ?? "Subscriptions", back] }), element);
}
