// The latest values of a stream.

import { ApiError, get } from "../../lib/api.js";
import { h } from "../../lib/dom.js";
import { searchBox } from "../../lib/form.js";
import { dateTime } from "../../lib/format.js";
import { keepLoaded } from "../../lib/live.js";
import { replaceQuery } from "../../lib/page.js";
import { payloadButton, payloadPreview } from "../../lib/payload.js";
import { PAGE_SIZE, pagedTable } from "../../lib/table.js";
import { card, code, emptyState, timeAgo } from "../../lib/ui.js";

/**
 * The API calls all valid UTF-8 text, but control characters are only readable as bytes.
 * @param {{payload: string, encoding: string}} value
 */
function payloadOf({ payload, encoding }) {
  if (encoding === "base64") return { payloadBase64: payload };
  if (!/[^\P{Cc}\t\n\r]/u.test(payload)) return { payload };
  const binary = Array.from(new TextEncoder().encode(payload), (byte) => String.fromCharCode(byte)).join("");
  return { payloadBase64: btoa(binary) };
}

/**
 * @param {import("../../lib/page.js").Page} page
 * @param {string} target The path of the stream.
 */
export async function latestValuesCard({ query, signal }, target) {
  let filter = query.get("filter") ?? "";
  /** @type {(string | null)[]} The cursor at which each page starts. */
  let cursors = [];
  let refusal = "";

  /** @param {number} page */
  async function load(page) {
    // Without a wildcard, the user means this topic and everything below it.
    const key = filter === "" || /[+#]/.test(filter) ? filter : `${filter.replace(/\/$/, "")}/#`;
    const starts = cursors;
    refusal = "";
    for (let after = starts[page]; ; ) {
      const { values, more, next } = await get(`${target}/latest`, { key, after, max: PAGE_SIZE }, signal);
      after = more ? new URL(next).searchParams.get("after") : null;
      starts[page + 1] = after;
      // The gateway examines a limited number of topics per request, so a page can be empty before the end.
      if (values.length > 0 || !more) return { rows: values, hasMore: more };
    }
  }

  const list = pagedTable({
    columns: [
      { title: "Topic", cell: ({ key }) => code(key) },
      { title: "Value", cell: (value) => payloadPreview(payloadOf(value)) },
      { title: "Origin", cell: ({ origin }) => h("span", { class: "nowrap" }, origin) },
      { title: "Written", cell: ({ time }) => timeAgo(time) },
      { title: "Actions", kind: "actions", cell: (value) => payloadButton("Latest value", payloadOf(value), [
        ["Topic", value.topic],
        ["Written", dateTime(value.time)],
        ["Position", `${value.origin}, partition ${value.partition}, offset ${value.offset}`],
      ]) },
    ],
    // An invalid filter, or a stream that is closed to the user, leaves the rest of the page usable.
    load: (page) => load(page).catch((error) => {
      if (!(error instanceof ApiError && [400, 403, 422].includes(error.status))) throw error;
      refusal = error.message;
      return { rows: [], hasMore: false };
    }),
    empty() {
      if (refusal) return emptyState("warning", "Cannot show the values", refusal);
      if (filter) return emptyState("search", "No topic matches", "Enter whole levels, or a filter such as +/door.");
      return emptyState("stream", "No latest values yet", "A retained message becomes the latest value of its topic.");
    },
  });

  /** @param {string} text */
  function applyFilter(text) {
    [filter, cursors] = [text, []];
    replaceQuery({ filter });
    return list.refresh(1);
  }

  await keepLoaded(list, signal);
  return card({ title: "Latest values", class: "streams-values" },
    searchBox("Topic or MQTT filter", applyFilter, filter), list.element);
}
