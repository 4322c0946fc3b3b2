// The page for one target: it keeps the draft, connects the cards, and deploys.

import { getIfExists, request, send } from "../../lib/api.js";
import { fill, h } from "../../lib/dom.js";
import { field, formDialog, input, select } from "../../lib/form.js";
import { count } from "../../lib/format.js";
import { INPUT_ON_FAULT, webhookUrl } from "../../lib/inputs.js";
import { isSameJson } from "../../lib/json.js";
import { every } from "../../lib/live.js";
import { navigate } from "../../lib/page.js";
import { pluginLogCard } from "../../lib/plugin-log.js";
import { describeUse } from "../../lib/plugins.js";
import { draft as storedDraft, hasRole } from "../../lib/session.js";
import { badge, button, card, confirmAction, copyable, errorNotice, notice, pageHeader, toast } from "../../lib/ui.js";
import { createCodeCard, loadCode, needsUpload, saveCode, versionsOf } from "./code.js";
import { createPreview } from "./preview.js";
import { createCanaryCard, versionsCard } from "./rollout.js";
import { parseSettings } from "./settings.js";
import { createStatus, noticeWithActions } from "./status.js";
import { changedElsewhere } from "./targets.js";

/** @import { Draft } from "./code.js" */
/** @import { PluginUse } from "../../lib/plugins.js" */
/** @import { InputFields, Target } from "./targets.js" */

const PROBE_MS = 1000;

/**
 * Carries the outcome of a deployment to the page that is rendered next. It can hold a secret, so it is never stored.
 * @type {{address: string, previous?: PluginUse, fields?: InputFields, webhook?: any} | undefined}
 */
let lastDeployment;

/**
 * @param {import("../../lib/page.js").Page} page
 * @param {Target} target
 * @param {any[]} plugins
 */
export async function showBench(page, target, plugins) {
  const { signal } = page;
  const { world, deployed, initial } = target;
  const stored = storedDraft(target.address);
  /** @type {Draft} */
  const draft = stored.load() ?? { choice: initial?.plugin ?? `+${world}`, codes: {}, fields: {}, pasted: [] };
  draft.fields = { ...target.fields, ...draft.fields };
  // Pasted messages outlast a deployment, so that they can test the next change too.
  const storedMessages = storedDraft(`${target.address} pasted`);
  draft.pasted = storedMessages.load() ?? [];
  const deployment = lastDeployment?.address === target.address ? lastDeployment : undefined;
  lastDeployment = undefined;

  const [state, actions, versions] = ["row", "row", "workbench-optional"].map((name) => h("div", { class: name }));
  const feedback = h("div", { class: "workbench-optional" });
  const preview = createPreview({
    target, draft, signal, onEdit, onProblems: (problems) => codeCard.showProblems(problems),
    remedies: (message, fault) => codeCard.remedies(message, fault),
  });
  const nameField = inputField("name", "Name of the input");
  const otherFields = [
    inputField("filter", "Topic filter"),
    inputField("onFault", "On a fault", Object.entries(INPUT_ON_FAULT),
      "Unless it is dropped, the message is listed as held. Later ones continue, unless you hold its source too."),
  ];
  const codeCard = createCodeCard({
    target, draft, plugins, signal, onEdit, extraField: !nameField && otherFields, newestMessage: preview.newestMessage,
  });
  const currentCode = () => draft.codes[draft.choice];
  const canary = await createCanaryCard(target, page, () => {
    const { plugin, version, settings } = canary.running;
    // Edits made since the canary started are kept.
    if (isEqualTo({ plugin, version, settings })) stored.discard();
    lastDeployment = { address: target.address, previous: deployed };
  });
  await preview.prepare();
  await codeCard.initialize();
  const status = await createStatus(target, signal, preview.refresh);

  /** @param {PluginUse} use */
  function isEqualTo({ plugin, version, settings }) {
    const code = currentCode();
    try {
      return !needsUpload(code) &&
        isSameJson([code.plugin, code.version, parseSettings(code.settings)], [plugin, version, settings ?? {}]);
    } catch {
      return false;
    }
  }

  function isEdited() {
    return !(initial && isEqualTo(initial) && isSameJson(draft.fields, target.fields));
  }

  function save() {
    // A draft without edits would hide what someone else deploys later.
    const hasOtherEdits = Object.values(draft.codes).some(needsUpload);
    const fields = Object.fromEntries(Object.entries(draft.fields)
      .filter(([name, value]) => value !== target.fields[/** @type {keyof InputFields} */ (name)]));
    if (isEdited() || hasOtherEdits) stored.save({ ...draft, fields, pasted: [] });
    else stored.discard();
    storedMessages.save(draft.pasted);
  }

  function onEdit() {
    save();
    showActions();
    preview.schedule();
  }

  let wasUnreachable = false;
  every(PROBE_MS, signal, async () => {
    if (wasUnreachable) await send("GET", "/health/live");
    if (wasUnreachable) fill(feedback, notice("info", "The gateway is back. Try your last action again."));
    wasUnreachable = false;
  });

  /**
   * Shows the error of an action next to the buttons, where it stays until the next attempt.
   * @param {() => Promise<unknown>} action
   */
  function attempt(action) {
    fill(feedback);
    wasUnreachable = false;
    return action().catch((error) => {
      wasUnreachable = error.status === 0;
      fill(feedback, errorNotice(error));
      feedback.scrollIntoView({ block: "center" });
    });
  }

  /** Fails if an action would undo what someone else has done since the page was opened. */
  async function check() {
    await target.check?.(draft.fields);
    const latest = deployed && await getIfExists(`${target.url}/canary`);
    if (latest?.plugin && latest.since !== canary.running?.since) throw changedElsewhere("the canary");
  }

  /** Uploads the script if needed. The draft remembers that even if the next request fails. */
  function upload() {
    return saveCode(currentCode(), world).finally(save);
  }

  /**
   * @param {string} action
   * @param {(string | false | undefined)[]} consequences
   */
  async function confirmIfNeeded(action, consequences) {
    const text = consequences.filter(Boolean).join(" ");
    return text === "" || confirmAction(`${action}?`, text, action);
  }

  /**
   * What would be lost if this plugin replaced the deployed one.
   * @param {string | undefined} plugin
   */
  function lossesFor(plugin) {
    return [
      canary.isHere && "This ends the running canary.",
      target.input?.status.sourcesWithState > 0 && plugin !== deployed?.plugin &&
        "The decoder's stored state is deleted.",
    ];
  }

  /**
   * @param {PluginUse | null} use
   * @param {InputFields} fields
   * @param {boolean} keepsDraft
   */
  async function activate(use, fields, keepsDraft) {
    await check();
    if (canary.isHere) await request("DELETE", `${target.url}/canary`);
    canary.isHere = false;
    const { address = target.address, webhook } = (await target.apply?.(use, fields)) ?? {};
    if (!keepsDraft) stored.discard();
    if (use) lastDeployment = { address, previous: deployed, fields: target.fields, webhook };
    if (address === target.address) return page.reload();
    storedDraft(`${address} pasted`).save(draft.pasted);
    if (!signal.aborted) navigate(address);
  }

  async function deploy() {
    fill(feedback, notice("info", "Deploying… A plugin is compiled at its first use, which can take a while."));
    await check();
    await preview.run();
    const faults = preview.newFaults();
    const warning = faults > 0 && `The draft fails on ${count(faults, "message")} in the results.`;
    const drops = target.input && target.input.onFault !== "drop" && draft.fields.onFault === "drop" &&
      "Held messages that still fail are deleted.";
    const overlap = await target.warn?.(draft.fields);
    if (await confirmIfNeeded("Deploy", [overlap, warning, drops, ...lossesFor(currentCode().plugin)])) {
      await activate(await upload(), draft.fields, false);
    }
    fill(feedback);
  }

  /**
   * @param {PluginUse} use
   * @param {InputFields} [fields]
   */
  function rollBack(use, fields = {}) {
    return attempt(async () =>
      (await confirmIfNeeded("Roll back", lossesFor(use.plugin))) && activate(use, fields, true));
  }

  async function remove() {
    if (await confirmAction("Remove this step?", "Messages will skip it. The plugin's versions are kept.", "Remove")) {
      await activate(null, {}, false);
    }
  }

  async function saveVersion() {
    const use = await upload();
    stored.discard();
    toast(`Saved ${describeUse(use)}.`);
    await page.reload();
  }

  function startCanary() {
    const { plugin } = currentCode();
    if (["decoder", "processor"].includes(world) && plugin !== deployed?.plugin) {
      throw new Error(`The canary of a ${world} shares its state, so it must be ${deployed?.plugin} too. ` +
        "Use Deploy to switch plugins.");
    }
    if (!isSameJson(draft.fields, target.fields)) throw new Error("Only Deploy can change the input's own fields.");
    formDialog("Run as canary", {
      submitText: "Start the canary",
      async submit({ share }, close) {
        await check();
        const json = { ...(await upload()), share: Number(share), place: target.place };
        await request("PUT", `${target.url}/canary`, { json });
        close();
        await page.reload();
      },
    },
    h("p", null, "The draft handles some of the devices, and is compared with the deployed version. ",
      "If the draft fails on a message, the deployed version takes over."),
    field("Share of the devices",
      select("share", [1, 10, 25, 50, 100].map((percent) => [String(percent / 100), `${percent} %`]), "0.1")));
  }

  async function discardDraft() {
    if (!(await confirmAction("Discard the draft?", "Your edits are lost.", "Discard"))) return;
    stored.discard();
    await page.reload();
  }

  /** @param {number} version */
  async function openVersion(version) {
    const code = currentCode();
    const loss = needsUpload(code) && "Your edits to the script are lost.";
    if (!(await confirmIfNeeded(`Open version ${version}`, [loss]))) return;
    const opened = await loadCode({ plugin: code.plugin, version }, plugins, signal);
    draft.codes[draft.choice] = { ...opened, settings: code.settings };
    codeCard.show();
    onEdit();
  }

  const buttons = {
    discard: button("Discard draft", discardDraft, { kind: "quiet" }),
    remove: button("Remove step", () => attempt(remove), { kind: "quiet" }),
    canary: button("Run as canary", () => attempt(async () => startCanary())),
    deploy: target.apply
      ? button("Deploy", () => attempt(deploy), { kind: "primary", icon: "upload" })
      : button("Save new version", () => attempt(saveVersion), { kind: "primary" }),
  };
  /** @type {string | undefined} */
  let listedChoice;

  function showActions() {
    const [code, edited, mayDeploy] = [currentCode(), isEdited(), hasRole(target.role)];
    buttons.deploy.disabled = target.apply ? Boolean(deployed) && !edited : !needsUpload(code);
    buttons.canary.disabled = !edited;
    fill(state, deployed && badge(`Deployed: ${describeUse(deployed)}`, "good"), edited && badge("Draft", "warning"));
    fill(actions, stored.load() && buttons.discard, mayDeploy && [
      target.place && !edited && buttons.remove,
      deployed && world !== "driver" && buttons.canary,
      (target.apply || code.script !== undefined) && buttons.deploy,
    ]);
    if (listedChoice !== draft.choice) void showVersions((listedChoice = draft.choice));
  }

  /** @param {string} plugin */
  async function showVersions(plugin) {
    const rows = versionsOf(plugin, plugins);
    const versionIn = (/** @type {PluginUse | undefined} */ use) => (use?.plugin === plugin ? use.version : undefined);
    fill(versions, rows.length > 0 && await versionsCard({
      versions: rows,
      deployed: versionIn(deployed),
      canary: versionIn(canary.running),
      open: openVersion,
      deploy: (version) => rollBack({ plugin, version, settings: deployed?.settings }),
    }));
  }

  /**
   * @param {keyof InputFields} name
   * @param {string} label
   * @param {[string, string][]} [options]
   * @param {string} [hint]
   */
  function inputField(name, label, options, hint) {
    const control = options ? select(name, options, draft.fields[name]) : input(name, draft.fields[name]);
    control.addEventListener("input", () => {
      draft.fields[name] = control.value;
      onEdit();
    });
    return name in target.fields && field(label, control, hint);
  }

  showActions();
  const { previous, webhook } = deployment ?? {};
  const loggedPlugin = (deployed ?? initial)?.plugin;
  fill(page.root,
    pageHeader(target.title,
      { parent: ["Workbench", "#/workbench"], description: target.description, status: state, actions }),
    target.intro,
    !hasRole(target.role) &&
      notice("info", `You can look, but ${target.apply ? "deploying" : "saving"} needs the role ROLE_${target.role}.`),
    feedback,
    deployment && deployed && noticeWithActions("good", `Deployed ${describeUse(deployed)}.`,
      previous && button("Roll back", () => rollBack(previous, deployment.fields), { small: true })),
    webhook && card({ title: "Send messages to this URL" },
      h("p", null, "Copy the secret now. The gateway cannot show it again."),
      copyable(`curl -H 'Authorization: Bearer ${webhook.secret}' -d '{"power":230}' ${webhookUrl(webhook)}/device1`)),
    status,
    canary.element,
    h("div", { class: "workbench-columns" },
      h("div", { class: "stack" },
        nameField && card({}, h("div", { class: "fields" }, nameField, otherFields)),
        codeCard.element),
      preview.element,
      versions),
    loggedPlugin && pluginLogCard(loggedPlugin, signal));
  void preview.run();
}
