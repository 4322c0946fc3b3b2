// The building blocks of pages.

import { fill, h, svg, uniqueId } from "./dom.js";
import { ago, dateTime, shorten } from "./format.js";
import { icon } from "./icons.js";
import { indentJson } from "./json.js";

/** @import { Child, Leaf } from "./dom.js" */
/** @import { IconName } from "./icons.js" */
/** @typedef {"neutral" | "good" | "warning" | "bad" | "info"} Tone */

const TOAST_MS = 6000;
const MAX_TOASTS = 3;
const MAX_PROBLEM_CHARS = 140;

/** @param {Child[]} children Side by side, as far as they fit. */
export const row = (...children) => h("div", { class: "row" }, ...children);

/** @param {Child[]} children A paragraph of explanation. */
export const muted = (...children) => h("p", { class: "muted" }, ...children);

/** @param {string | undefined} text */
export const code = (text) => text && h("code", null, text);

/**
 * The heading of a page.
 * @param {string} title
 * @param {{description?: Child, actions?: Child, status?: Child, parent?: [label: string, href: string]}} [options]
 */
export function pageHeader(title, { description, actions, status, parent } = {}) {
  return h("div", { class: "page-header" },
    h("div", null,
      parent && h("a", { class: "parent", href: parent[1] }, parent[0], icon("chevron")),
      row(h("h1", { tabindex: -1 }, title), status),
      description && muted(description)),
    actions && row(actions));
}

/**
 * Links to the sibling pages of a section.
 * @param {([label: string, href: string] | false)[]} links
 * @param {string} currentHref
 */
export function tabs(links, currentHref) {
  return h("nav", { class: "tabs", "aria-label": "Sections" },
    links.map((link) => link && h("a", { href: link[1], "aria-current": link[1] === currentHref && "page" }, link[0])));
}

/**
 * A section of a page. A table or an empty state can be its direct child.
 * @param {{title?: Child, actions?: Child, class?: string}} options
 * @param {Child[]} children
 */
export function card({ title, actions, class: className = "" }, ...children) {
  return h("section", { class: `card ${className}` },
    (title || actions) && h("div", { class: "card-header" },
      title && h("h2", null, title), actions && row(actions)),
    ...children);
}

/**
 * @typedef {{kind?: "primary" | "danger" | "quiet", icon?: IconName, small?: boolean, label?: string}} ButtonOptions
 */

/** @param {ButtonOptions} options */
function buttonAttributes({ kind, small, label }) {
  return { class: `button ${kind ?? ""} ${small ? "small" : ""}`, "aria-label": label };
}

/**
 * A button that shows that it is busy while its action runs, and shows the action's error.
 * @param {string} text
 * @param {() => unknown} action
 * @param {ButtonOptions} [options] `label` names the button for screen readers, if its text does not.
 */
export function button(text, action, options = {}) {
  const attributes = { type: "button", ...buttonAttributes(options) };
  const element = h("button", attributes, options.icon && icon(options.icon), text);
  element.addEventListener("click", () => whileBusy(element, action).catch(showError));
  return element;
}

/**
 * Runs the action of a button, unless it is already running. `disabled` would take the keyboard focus away.
 * @param {HTMLElement} element
 * @param {() => unknown} action
 */
export async function whileBusy(element, action) {
  if (element.ariaBusy) return;
  element.ariaBusy = "true";
  try {
    await action();
  } finally {
    element.ariaBusy = null;
  }
}

/**
 * A link that looks like a button.
 * @param {string} text
 * @param {string} href
 * @param {ButtonOptions} [options]
 */
export function linkButton(text, href, options = {}) {
  return h("a", { href, ...buttonAttributes(options) }, options.icon && icon(options.icon), text);
}

/**
 * @param {Child} text
 * @param {Tone} [tone]
 */
export function badge(text, tone = "neutral") {
  return h("span", { class: `badge ${tone}` }, text);
}

/**
 * A message in a coloured box.
 * @param {Tone} tone
 * @param {Child[]} children
 */
export function notice(tone, ...children) {
  /** @type {Record<Tone, IconName>} */
  const icons = { neutral: "info", info: "info", good: "check", warning: "warning", bad: "warning" };
  return h("div", { class: `notice ${tone}` }, icon(icons[tone]), h("div", null, ...children));
}

/** @param {unknown} error */
export function errorText(error) {
  return error instanceof Error ? error.message : String(error);
}

/**
 * @param {unknown} error
 * @param {HTMLElement} [remedy] A button.
 */
export function errorNotice(error, remedy) {
  const element = notice("bad", h("p", null, errorText(error)), remedy && row(remedy));
  element.role = "alert";
  return element;
}

/**
 * Stands in for an empty list, and says how to fill it.
 * @param {IconName} name
 * @param {string} title
 * @param {Child} [text]
 * @param {Child} [actions]
 */
export function emptyState(name, title, text, actions) {
  return h("div", { class: "empty" },
    icon(name), h("strong", null, title), text && h("p", null, text), actions && row(actions));
}

/**
 * One large figure. Put several into an element of class `stats`.
 * @param {Child} label
 * @param {Child} value
 * @param {{detail?: Child, tone?: Tone}} [options]
 */
export function stat(label, value, { detail, tone = "neutral" } = {}) {
  return h("div", { class: `stat ${tone}` },
    h("span", null, label), h("strong", null, value), detail && h("small", null, detail));
}

/**
 * A list of names and values. Entries without a value are left out.
 * @param {[name: string, value: Child][]} entries
 */
export function facts(entries) {
  const present = entries.filter(([, value]) => value || value === 0);
  return h("dl", { class: "facts" }, present.map(([name, value]) => [h("dt", null, name), h("dd", null, value)]));
}

/**
 * How long ago something happened, with the exact time as a tooltip.
 * @param {string | number | null | undefined} time
 */
export function timeAgo(time) {
  return h("span", { class: "nowrap", title: dateTime(time) }, ago(time));
}

/**
 * Shows a string as it is, and any other value as indented JSON.
 * @param {unknown} value
 */
export function codeBlock(value) {
  const content = typeof value === "string" ? value : indentJson(JSON.stringify(value) ?? "");
  return h("pre", { class: "code", tabindex: 0 }, content);
}

/**
 * A code block with a button that copies it.
 * @param {Child} content
 */
export function copyable(content) {
  const block = codeBlock("");
  fill(block, content);
  const copy = async () => {
    getSelection()?.selectAllChildren(block);
    // The clipboard API is missing on plain HTTP, which is usual on a LAN.
    if (navigator.clipboard) await navigator.clipboard.writeText(block.textContent ?? "");
    else document.execCommand("copy");
    toast("Copied.");
  };
  return h("div", { class: "copyable" }, block, button("Copy", copy, { icon: "copy", small: true }));
}

/**
 * Lets the browser save text as a file.
 * @param {string} fileName
 * @param {BlobPart} content
 */
export function download(fileName, content) {
  const href = URL.createObjectURL(new Blob([content], { type: "application/octet-stream" }));
  h("a", { href, download: fileName }).click();
  setTimeout(() => URL.revokeObjectURL(href), 60_000);
}

/** The shell adds this to the document. */
export const toasts = h("div", { class: "toasts", role: "status" });

/**
 * Reports the outcome of an action. Errors stay until they are dismissed.
 * @param {Child} message
 * @param {Tone} [tone]
 */
export function toast(message, tone = "good") {
  const element = notice(tone, message);
  element.append(button("", () => element.remove(), { icon: "close", kind: "quiet", small: true, label: "Dismiss" }));
  // Several confirmations in a row would cover the page.
  toasts.querySelector(".good")?.remove();
  if (toasts.childElementCount >= MAX_TOASTS) toasts.firstElementChild?.remove();
  toasts.append(element);
  if (tone !== "bad") setTimeout(() => element.remove(), TOAST_MS);
}

/** @param {unknown} error */
export function showError(error) {
  if (!(error instanceof DOMException && error.name === "AbortError")) toast(errorText(error), "bad");
}

/**
 * Opens a modal dialog. It is removed when it closes, and when the user leaves the page.
 * @param {string} title
 * @param {(close: () => void) => Child} content
 */
export function dialog(title, content) {
  const id = uniqueId();
  const element = h("dialog", { "aria-labelledby": id });
  element.addEventListener("close", () => element.remove());
  fill(element, h("h2", { id }, title), content(() => element.close()));
  document.body.append(element);
  element.showModal();
  return element;
}

/**
 * Asks before an action that cannot be undone.
 * @param {string} title
 * @param {Child} consequence What is lost.
 * @param {string} action The text of the confirming button.
 * @param {Leaf[]} details Shown below the consequence.
 * @returns {Promise<boolean>}
 */
export function confirmAction(title, consequence, action, ...details) {
  return new Promise((resolve) => {
    const element = dialog(title, (close) => [
      h("p", null, consequence),
      ...details,
      h("div", { class: "row end" },
        button("Cancel", close),
        button(action, () => {
          resolve(true);
          close();
        }, { kind: "danger" })),
    ]);
    element.addEventListener("close", () => resolve(false));
  });
}

/**
 * A section that is built when it is first opened.
 * @param {Child} summary
 * @param {() => Node} content
 */
export function disclosure(summary, content) {
  const element = h("details", null, h("summary", null, summary));
  element.addEventListener("toggle", () => element.append(content()), { once: true });
  return element;
}

/**
 * A dialog that only shows something.
 * @param {string} title
 * @param {Leaf[]} children
 */
export function infoDialog(title, ...children) {
  dialog(title, (close) => [...children, h("div", { class: "row end" }, button("Close", close))]);
}

/**
 * A bar that shows a share. The figure belongs next to it, because screen readers skip the bar.
 * @param {number} fraction
 * @param {Tone} tone
 */
export function meter(fraction, tone) {
  const percent = fraction > 0 ? Math.min(Math.max(fraction * 100, 1.5), 100) : 0;
  return svg("svg", { class: `meter ${tone}`, "aria-hidden": "true" },
    svg("rect", { width: `${percent}%`, height: "100%", rx: 3 }));
}

/**
 * The cause of a problem, below a badge in a table.
 * @param {string | undefined} text
 */
export function problemText(text) {
  return text && h("small", { class: "detail problem" }, shorten(text, MAX_PROBLEM_CHARS));
}
