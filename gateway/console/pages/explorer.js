// The MQTT explorer: the live tree of ordinary topics, and the broker's clients.

import { ApiError, get } from "../lib/api.js";
import { discoveryOffers } from "../lib/discovery.js";
import { fill, h } from "../lib/dom.js";
import { searchBox } from "../lib/form.js";
import { rate } from "../lib/format.js";
import { icon } from "../lib/icons.js";
import { every, follow } from "../lib/live.js";
import { publishCommand } from "../lib/mqtt.js";
import { replaceQuery } from "../lib/page.js";
import {
  badge, button, card, copyable, emptyState, errorNotice, muted, pageHeader, row, showError, tabs,
} from "../lib/ui.js";
import { clientCards } from "./explorer/clients.js";
import { topicDetails } from "./explorer/details.js";
import { openPublishDialog } from "./explorer/publish.js";
import { topicTree } from "./explorer/tree.js";

/** @import { Child } from "../lib/dom.js" */
/** @import { Page } from "../lib/page.js" */

const TICK_MS = 1000;
/** The stream does not report deleted and expired messages, so everything is read again after this many ticks. */
const TICKS_PER_RELOAD = 15;
const RATE_TICKS = 10;
const MAX_SEARCH_BYTES = 256;

/**
 * @param {string} current
 * @param {Child} [status]
 * @param {Child} [actions]
 */
function header(current, status, actions) {
  const description = "See what devices publish to the gateway's broker, and turn it into data.";
  return [
    pageHeader("MQTT explorer", { description, status, actions }),
    tabs([["Topics", "#/explorer"], ["Clients", "#/explorer/clients"]], current),
  ];
}

/** @param {AbortSignal} signal */
async function noTopics(signal) {
  const { command, advice } = publishCommand((await get("/tidegate/v1/overview", {}, signal)).mqtt?.listener);
  return card({ class: "explorer-empty" },
    emptyState("explorer", "Waiting for the first message", advice),
    copyable(command),
    muted("Topics of the Cumulocity and DSH APIs are not shown."));
}

/** @param {Page} page */
async function renderTopics({ root, query, signal }) {
  let isPaused = false;
  let search = query.get("search") ?? "";
  let selected = query.get("topic") ?? "";
  const saveAddress = () => replaceQuery({ topic: selected, search });

  const details = topicDetails(signal);
  const tree = topicTree(signal, (message) => {
    selected = message.topic;
    saveAddress();
    details.show(message.topic, message).catch(showError);
    // On a narrow screen, the details are below the tree.
    details.element.scrollIntoView({ block: "nearest" });
  });
  const [empty] = await Promise.all([noTopics(signal), tree.search(search), selected && details.show(selected)]);
  // A topic beyond the first page of its level is easier to find by its name.
  if (selected && !(await tree.select(selected)) && !search && details.hasMessage()) {
    if (new Blob([selected]).size <= MAX_SEARCH_BYTES) await tree.search(search = selected);
  }

  const box = searchBox("Search topics", async (text) => {
    search = text;
    saveAddress();
    await tree.search(text);
    showContent();
  }, search);
  const [status, problem] = [h("span"), h("div", { hidden: true })];
  const pause = button("Pause", () => {
    isPaused = !isPaused;
    fill(pause, icon(isPaused ? "play" : "pause"), isPaused ? "Resume" : "Pause");
    markStale();
    showContent();
  }, { icon: "pause" });
  const panes = h("div", { class: "explorer-panes" },
    card({}, row(box, pause), tree.element), details.element);

  /** The number of messages in each of the last ticks, the running one first. */
  const counts = [0];
  let isLive = false;
  let ticks = 0;

  function markStale() {
    tree.markStale();
    details.markStale();
  }

  function showContent() {
    panes.hidden = tree.isEmpty() && !search && !selected && !box.contains(document.activeElement);
    empty.hidden = !panes.hidden;
    const perSecond = counts.reduce((sum, count) => sum + count) / counts.length;
    const live = badge(perSecond > 0 ? `Live · ${rate(perSecond)}` : "Live", "good");
    fill(status, isPaused ? badge("Paused", "warning") : isLive ? live
      : problem.hidden ? badge("Connecting") : badge("Refused", "bad"));
  }

  follow({ mqtt: "#" }, signal, (line) => {
    if (line.type === "ready") {
      [isLive, problem.hidden] = [true, true];
      markStale();
      showContent();
    } else if (line.type === "skipped") {
      // The sample may have missed a topic that is on the screen.
      counts[0] += line.count;
      markStale();
    } else if (line.type === "mqtt") {
      counts[0] += 1;
      if (isPaused) return;
      tree.receive(line);
      details.receive(line);
    }
  }, (error) => {
    [isLive, problem.hidden] = [false, false];
    fill(problem, errorNotice(error));
    showContent();
  });
  every(TICK_MS, signal, async () => {
    if (++ticks % TICKS_PER_RELOAD === 0 || !isLive) markStale();
    try {
      if (!isPaused) await Promise.all([tree.refresh(), details.refresh()]);
    } catch (error) {
      if (error instanceof ApiError && error.status === 0) isLive = false;
      throw error;
    } finally {
      showContent();
      counts.unshift(0);
      counts.splice(RATE_TICKS);
    }
  });
  showContent();
  const publish = button("Publish", () => openPublishDialog(selected), { icon: "upload" });
  fill(root, header("#/explorer", status, publish), discoveryOffers(signal), problem, empty, panes);
}

/** @param {Page} page */
export async function render(page) {
  if (page.segments[1] !== "clients") return renderTopics(page);
  fill(page.root, header("#/explorer/clients"), await clientCards(page.signal));
}
