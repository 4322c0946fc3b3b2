// The contract between the shell and the modules in `pages/`, which export `render(page)`.

/**
 * @typedef {object} Page
 * @property {HTMLElement} root The element to fill.
 * @property {string[]} segments The decoded address: `#/devices/12` gives `["devices", "12"]`.
 * @property {URLSearchParams} query
 * @property {AbortSignal} signal Aborts when the user leaves the page.
 * @property {() => Promise<void>} reload Renders the page again.
 */

/**
 * Opens another page.
 * @param {string} address For example ``path`#/devices/${id}` ``.
 */
export function navigate(address) {
  location.hash = address;
}

/**
 * Records the page's state in the address without rendering it again.
 * @param {Record<string, string>} query Empty values are left out.
 */
export function replaceQuery(query) {
  const text = new URLSearchParams(Object.entries(query).filter(([, value]) => value !== "")).toString();
  history.replaceState(null, "", `${location.hash.split("?")[0] || "#/"}${text && "?"}${text}`);
}
