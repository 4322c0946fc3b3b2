// The frame around the pages: navigation, theme, user, and the warning that the gateway is unreachable.

import { logOut } from "./api.js";
import { fill, h } from "./dom.js";
import { icon } from "./icons.js";
import { endSession } from "./login.js";
import { GROUPS, SECTIONS } from "./sections.js";
import { currentLogin, hasRole } from "./session.js";
import { button, notice, toasts } from "./ui.js";

/** @import { Section } from "./sections.js" */

const THEME_KEY = "tidegate:theme";

/** Applies the theme that the user chose earlier. Without a choice, the system decides. */
export function restoreTheme() {
  try {
    document.documentElement.dataset.theme = localStorage.getItem(THEME_KEY) ?? "";
  } catch {
    // The browser forbids storage.
  }
}

function switchTheme() {
  const { dataset } = document.documentElement;
  const isDark = dataset.theme ? dataset.theme === "dark" : matchMedia("(prefers-color-scheme: dark)").matches;
  dataset.theme = isDark ? "light" : "dark";
  try {
    localStorage.setItem(THEME_KEY, dataset.theme);
  } catch {
    // The choice lasts until the next reload.
  }
}

/** @param {Section} section */
export function isAllowed({ roles }) {
  return roles.length === 0 || hasRole(...roles);
}

/**
 * The entry of the navigation that leads to a section's pages.
 * @param {Section | undefined} section
 */
function entryOf(section) {
  return SECTIONS.find((other) => other.segment === section?.standsInFor && isAllowed(other)) ?? section;
}

/**
 * @param {string} currentSegment
 * @param {boolean} isUnfolded
 */
function navigationLinks(currentSegment, isUnfolded) {
  const current = entryOf(SECTIONS.find(({ segment }) => segment === currentSegment));
  return GROUPS.map(({ title, isFolded, sections }) => {
    const links = sections.filter((section) => isAllowed(section) && entryOf(section) === section).map((section) =>
      h("a", { href: `#/${section.segment}`, "aria-current": section === current && "page" },
        icon(section.icon), section.title));
    if (links.length === 0) return [];
    if (!isFolded) return [title && h("small", null, title), ...links];
    const open = isUnfolded || sections.some((section) => section === current);
    return h("details", { open }, h("summary", null, title), links);
  });
}

async function leave() {
  await logOut();
  await endSession();
}

/** Replaces the document's content with the frame. */
export function createShell() {
  const login = currentLogin();
  const main = h("main", { tabindex: -1 });
  const links = h("nav", { "aria-label": "Pages" });
  const warning = h("div", { class: "unreachable", role: "alert" });
  /** @type {Error | null} */
  let refusal = null;
  const showRefusal = () =>
    fill(warning, refusal && notice("bad", h("strong", null, "This page is no longer updated. "), refusal.message));
  const setMenuOpen = (/** @type {boolean} */ isOpen) => (menuButton.ariaExpanded = String(isOpen));
  const toggleMenu = () => setMenuOpen(menuButton.ariaExpanded !== "true");
  /** @type {HTMLButtonElement} */
  const menuButton = button("Menu", toggleMenu, { icon: "menu", kind: "quiet" });
  menuButton.classList.add("menu-button");
  links.addEventListener("click", ({ target }) => /** @type {Element} */ (target).closest("a") && setMenuOpen(false));

  fill(document.body,
    h("header", { class: "sidebar" },
      h("button", { class: "button skip", onclick: () => main.focus() }, "Skip to the content"),
      h("a", { class: "brand", href: "#/" }, h("img", { src: "logo.svg", alt: "" }), "Tidegate"),
      menuButton,
      h("div", { class: "menu" },
        links,
        h("div", { class: "account" },
          h("div", null, h("strong", null, login?.user),
            h("small", null, login?.tenant, " · ", h("a", { href: "#/sessions" }, "Sessions"))),
          button("", switchTheme, { icon: "theme", kind: "quiet", label: "Switch the theme" }),
          button("", leave, { icon: "output", kind: "quiet", label: "Log out" })))),
    h("div", { class: "content" }, warning, main),
    toasts);

  return {
    main,
    /** @param {string} segment */
    markCurrent(segment) {
      fill(links, navigationLinks(segment, Boolean(links.querySelector("[open]"))));
      setMenuOpen(false);
    },
    /** @param {boolean} isReachable */
    showReachability(isReachable) {
      if (isReachable) return showRefusal();
      fill(warning, notice("bad", h("strong", null, "The gateway is unreachable. "),
        "This page shows old data and keeps your edits. It reconnects by itself."));
    },
    /** @param {Error | null} error */
    setRefusal(error) {
      refusal = error;
    },
  };
}
