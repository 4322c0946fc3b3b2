// The topic tree. It loads one page of each open level, and follows the keyboard pattern of an ARIA tree.

import { get } from "../../lib/api.js";
import { fill, h } from "../../lib/dom.js";
import { ago } from "../../lib/format.js";
import { icon } from "../../lib/icons.js";
import { payloadExcerpt } from "../../lib/payload.js";
import { emptyState, showError } from "../../lib/ui.js";
import { isSameMessage } from "./messages.js";

/** @import { Message } from "./messages.js" */

const PAGE_SIZE = 50;

/**
 * @typedef {object} Row
 * @property {HTMLElement} element
 * @property {() => unknown} activate
 * @property {Row} [parent]
 * @property {string} [topic] Absent for the rows that turn a page.
 * @property {boolean} [hasChildren]
 * @property {Message} [message]
 * @property {Level} [children] Present while the row is open.
 */

/**
 * One page of the topics below a prefix, or of the results of a search.
 * @typedef {object} Level
 * @property {{prefix?: string, search?: string}} query
 * @property {Row} [parent]
 * @property {Map<string, Row>} rows By topic.
 * @property {string[]} cursors The `after` of each page up to this one, except the first.
 * @property {string} [next]
 * @property {{previous: Row, next: Row}} [pager]
 * @property {boolean} isStale
 * @property {number} lastRequest
 */

/**
 * @param {Level["query"]} query
 * @param {Row} [parent]
 * @returns {Level}
 */
function newLevel(query, parent) {
  return { query, parent, rows: new Map(), cursors: [], isStale: false, lastRequest: 0 };
}

/**
 * `a/b` gives `a` and `a/b`.
 * @param {string} topic
 */
function pathTo(topic) {
  return topic.split("/").map((_, index, levels) => levels.slice(0, index + 1).join("/"));
}

/**
 * @param {Row} row
 * @param {Message | undefined} message
 */
function showValue(row, message) {
  row.message = message;
  const [, , value, age] = row.element.children;
  const texts = message ? [payloadExcerpt(message), ago(message.time)] : ["", ""];
  [value, age].forEach((cell, index) => {
    if (cell.textContent !== texts[index]) fill(cell, texts[index]);
  });
}

/** @param {Row} row */
function flash({ element }) {
  element.classList.add("explorer-changed");
}

/**
 * @param {AbortSignal} signal
 * @param {(message: Message) => void} onSelect
 */
export function topicTree(signal, onSelect) {
  const list = h("div", { class: "explorer-tree", role: "tree", "aria-label": "Topics", onkeydown: onKey });
  list.addEventListener("animationend", ({ target }) => {
    if (target instanceof Element) target.classList.remove("explorer-changed");
  });
  const nothing = emptyState("search", "No topic found", "The tree has retained and recently used topics.");
  let top = newLevel({});
  /** @type {Row[]} */
  let visible = [];
  /** @type {Row | undefined} The row that Tab reaches. */
  let current;
  let selected = "";

  /**
   * @param {Level} level
   * @param {HTMLElement[]} cells
   * @param {(row: Row) => unknown} activate
   */
  function newRow({ parent }, cells, activate) {
    const depth = Number(parent?.element.ariaLevel ?? 0);
    const element = h("div", { role: "treeitem", "aria-level": depth + 1, tabindex: -1 }, cells);
    element.style.setProperty("--depth", String(depth));
    /** @type {Row} */
    const row = { element, parent, activate: () => Promise.resolve(activate(row)).catch(showError) };
    element.addEventListener("click", () => {
      focus(row);
      row.activate();
    });
    return row;
  }

  /**
   * @param {Level} level
   * @param {string} topic
   */
  function topicRow(level, topic) {
    const name = topic.slice(level.query.prefix?.length);
    const cells = [
      h("span", { class: "explorer-toggle" }, icon("chevron")),
      h("span", { class: `explorer-name truncate ${name ? "" : "muted"}`, title: topic }, name || "(empty level)"),
      h("span", { class: "explorer-value truncate mono" }),
      h("small", { class: "muted nowrap" }),
    ];
    const row = newRow(level, cells, ({ message, children, hasChildren }) => {
      const isNewSelection = message && selected !== topic;
      if (message) {
        selected = topic;
        draw();
        onSelect(message);
      }
      return hasChildren && !(children && isNewSelection) && setOpen(row, !children);
    });
    return Object.assign(row, { topic });
  }

  /** @param {Level} level */
  function pagerRows(level) {
    const turn = (/** @type {string} */ text, /** @type {() => string[]} */ cursors) =>
      newRow(level, [h("span", { class: "explorer-page" }, text)], async () => {
        await load(level, cursors());
        focus([...level.rows.values()][0]);
      });
    return {
      previous: turn("Previous page", () => level.cursors.slice(0, -1)),
      next: turn("Next page", () => [...level.cursors, level.next ?? ""]),
    };
  }

  /**
   * @param {Level} level
   * @param {string[]} [cursors] Those of another page.
   * @returns {Promise<void>}
   */
  async function load(level, cursors = level.cursors) {
    const request = ++level.lastRequest;
    const isSamePage = cursors === level.cursors && request > 1;
    // A refresh that starts meanwhile must ask for the same page.
    [level.cursors, level.isStale] = [cursors, false];
    const query = { ...level.query, after: cursors.at(-1), limit: PAGE_SIZE };
    const { topics, next } = await get("/tidegate/v1/mqtt/topics", query, signal);
    if (request !== level.lastRequest) return;
    if (topics.length === 0 && cursors.length > 0) return load(level, cursors.slice(0, -1));
    const old = level.rows;
    [level.rows, level.next] = [new Map(), next];
    for (const { topic, hasChildren, message } of topics) {
      const row = old.get(topic) ?? topicRow(level, topic);
      if (isSamePage && message && !isSameMessage(message, row.message)) flash(row);
      row.hasChildren = hasChildren;
      if (!hasChildren) row.children = undefined;
      showValue(row, message);
      level.rows.set(topic, row);
    }
    draw();
  }

  /**
   * @param {Row} row
   * @param {boolean} isOpen
   */
  async function setOpen(row, isOpen) {
    const level = isOpen ? newLevel({ prefix: `${row.topic}/` }, row) : undefined;
    if (level) await load(level);
    row.children = level;
    draw();
  }

  /**
   * @param {Level} level
   * @returns {Row[]}
   */
  function rowsOf(level) {
    const { previous, next } = (level.pager ??= pagerRows(level));
    const rows = [...level.rows.values()].flatMap((row) => [row, ...(row.children ? rowsOf(row.children) : [])]);
    return [...(level.cursors.length > 0 ? [previous] : []), ...rows, ...(level.next === undefined ? [] : [next])];
  }

  function openLevels() {
    return [top, ...visible.flatMap((row) => row.children ?? [])];
  }

  /** Moves no row that stays, so that the focus, the scroll position and running animations are kept. */
  function draw() {
    const hadFocus = list.contains(document.activeElement);
    const rows = rowsOf(top);
    const kept = new Set(rows);
    for (const row of visible) if (!kept.has(row)) row.element.remove();
    visible = rows;
    while (current && !kept.has(current)) current = current.parent;
    current ??= rows[0];
    let position = list.firstElementChild;
    for (const row of rows) {
      const { element } = row;
      if (element === position) position = position.nextElementSibling;
      else list.insertBefore(element, position);
      element.tabIndex = row === current ? 0 : -1;
      element.ariaExpanded = row.hasChildren ? String(Boolean(row.children)) : null;
      element.ariaSelected = row.message ? String(row.topic === selected) : null;
    }
    [list.hidden, nothing.hidden] = [rows.length === 0, rows.length > 0];
    if (hadFocus && !list.contains(document.activeElement)) current?.element.focus();
  }

  /** @param {Row | undefined} row */
  function focus(row) {
    if (!row) return;
    if (current) current.element.tabIndex = -1;
    current = row;
    row.element.tabIndex = 0;
    row.element.focus();
  }

  /** @param {KeyboardEvent} event */
  function onKey(event) {
    const index = visible.findIndex(({ element }) => element === event.target);
    const row = visible[index];
    if (!row || event.altKey || event.ctrlKey || event.metaKey) return;
    /** @type {Record<string, () => unknown>} */
    const actions = {
      ArrowDown: () => focus(visible[index + 1]),
      ArrowUp: () => focus(visible[index - 1]),
      ArrowRight: () => (row.children ? focus(visible[index + 1]) : row.hasChildren && setOpen(row, true)),
      ArrowLeft: () => (row.children ? setOpen(row, false) : focus(row.parent)),
      Home: () => focus(visible[0]),
      End: () => focus(visible.at(-1)),
      Enter: row.activate,
      " ": row.activate,
    };
    if (!Object.hasOwn(actions, event.key)) return;
    event.preventDefault();
    Promise.resolve(actions[event.key]()).catch(showError);
  }

  return {
    element: h("div", null, list, nothing),
    isEmpty: () => visible.length === 0,

    /**
     * Shows the topics that contain the text, or the tree if it is empty.
     * @param {string} text
     */
    async search(text) {
      top = newLevel({ search: text });
      await load(top);
    },

    /**
     * Marks a topic and opens its parents. Returns whether it is visible.
     * @param {string} topic
     */
    async select(topic) {
      selected = topic;
      let level = top;
      for (const name of top.query.search ? [] : pathTo(topic).slice(0, -1)) {
        const row = level.rows.get(name);
        if (row?.hasChildren) await setOpen(row, true);
        if (!row?.children) break;
        level = row.children;
      }
      current = level.rows.get(topic) ?? current;
      draw();
      return level.rows.has(topic);
    },

    /** @param {Message} message */
    receive(message) {
      const { search } = top.query;
      if (search && !message.topic.toLowerCase().includes(search.toLowerCase())) return;
      let level = top;
      for (const topic of search ? [message.topic] : pathTo(message.topic)) {
        const row = level.rows.get(topic);
        const isOwn = topic === message.topic;
        // Only the gateway knows whether a new topic belongs on this page.
        if (!row || !(isOwn ? row.message : row.hasChildren)) level.isStale = true;
        if (!row) return;
        if (isOwn) showValue(row, message);
        if (isOwn || !row.children) return flash(row);
        level = row.children;
      }
    },

    markStale() {
      for (const level of openLevels()) level.isStale = true;
    },

    /** Updates the ages, and reloads the stale levels. */
    async refresh() {
      for (const row of visible) if (row.message) showValue(row, row.message);
      for (const level of openLevels()) if (level.isStale) await load(level);
    },
  };
}
