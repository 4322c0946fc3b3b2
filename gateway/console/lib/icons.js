import { svg } from "./dom.js";

/** Line drawings on a grid of 20 by 20. */
const PATHS = {
  home: "M3 9l7-6 7 6v8h-5v-5H8v5H3z",
  overview: "M2 10h4l2.5-6 3 12 2.5-6h4",
  chart: "M3 3v14h14M6 13l3.5-5 3 2.5L17 5",
  bars: "M5 16v-5M10 16V4M15 16V8",
  calendar: "M3 5h14v12H3zM3 9h14M7 3v3M13 3v3",
  explorer: "M3 3h5v4H3zM12 7h5v4h-5zM12 13h5v4h-5zM5.5 7v8H12M5.5 9H12",
  input: "M2 10h10M9 6.5l3.5 3.5L9 13.5M11 3h6v14h-6",
  code: "M6.5 6l-4 4 4 4M13.5 6l4 4-4 4M11.2 4L8.8 16",
  plugin: "M10 2.5l7 3.5v8l-7 3.5L3 14V6zM3 6l7 3.5L17 6M10 9.5v8",
  device: "M5 5h10v10H5zM8 2v3M12 2v3M8 15v3M12 15v3M2 8h3M2 12h3M15 8h3M15 12h3",
  alarm: "M3.5 14.5h13L15 12V8A5 5 0 0 0 5 8v4zM8.5 17.5h3",
  rule: "M11 2L4 11.5h5.5L9 18l7-9.5h-5.5z",
  phone: "M5.5 2h9v16h-9zM9 15h2",
  filter: "M3 4h14l-5.5 6.5V15l-3 2v-6.5z",
  topic: "M10 3l7.5 3.5L10 10 2.5 6.5zM2.5 10l7.5 3.5 7.5-3.5M2.5 13.5L10 17l7.5-3.5",
  output: "M8 10h10M14.5 6.5L18 10l-3.5 3.5M9 3H3v14h6",
  bridge: "M3 7h14l-3.5-3.5M17 13H3l3.5 3.5",
  settings: "M3 6h14M3 14h14M7 3v6M13 11v6",
  stream: "M2 7q2-3 4 0t4 0 4 0 4 0M2 13q2-3 4 0t4 0 4 0 4 0",
  entity: "M8 2.5h4v4H8zM2.5 13h4v4h-4zM13.5 13h4v4h-4zM9 6.5L5 13M11 6.5l4 6.5M6.5 15h7",
  trace: "M3 3h4v4H3zM13 13h4v4h-4zM7 5h6a2.5 2.5 0 0 1 0 5H7a2.5 2.5 0 0 0 0 5h6",
  search: "M3 8.5a5.5 5.5 0 1 0 11 0 5.5 5.5 0 1 0-11 0M12.5 12.5L17 17",
  user: "M7 6a3 3 0 1 0 6 0 3 3 0 1 0-6 0M4 17a6 5 0 0 1 12 0",
  lamp: "M7.5 14.5v-2a5 5 0 1 1 5 0v2zM8.5 17.5h3",
  power: "M10 2.5v7M6 5.5a6.5 6.5 0 1 0 8 0",
  thermometer: "M8 11.5V4.5a2 2 0 0 1 4 0v7a3.5 3.5 0 1 1-4 0M10 8v6",
  heating: "M10 2.5c1 3.5 5 5 5 10a5 5 0 0 1-10 0c0-2 1-3.5 2-4.5l1.5 2c1-2 1.5-4.5 1.5-7.5",
  cover: "M2.5 3.5h15M4 3.5v13h12v-13M4 7h12M4 10.5h12",
  door: "M5 17V3h10v14M3 17h14M12 10v1",
  lock: "M4.5 9h11v8h-11zM7 9V6a3 3 0 0 1 6 0v3",
  drop: "M10 2.5c2.5 3.5 5 6.5 5 10a5 5 0 0 1-10 0c0-3.5 2.5-6.5 5-10",
  fan: "M10 10C5 3 14 0 13 5zM10 10c8.5-1 6.5 8.5 3 5zM10 10c-3.5 8-10.5 1.5-6 0z",
  pin: "M7 3h6M8 3v5l-3 4h10l-3-4V3M10 12v5.5",
  plus: "M10 4v12M4 10h12",
  minus: "M4 10h12",
  check: "M4 10.5l4 4 8-9",
  close: "M5 5l10 10M15 5L5 15",
  warning: "M10 3l8 14H2zM10 8.5V12M10 14.5v.01",
  info: "M2.5 10a7.5 7.5 0 1 0 15 0 7.5 7.5 0 1 0-15 0M10 9.5V14M10 6.5v.01",
  chevron: "M8 5l5 5-5 5",
  download: "M10 3v10M6 9.5l4 4 4-4M3.5 17h13",
  upload: "M10 13.5v-10M6 7l4-4 4 4M3.5 17h13",
  copy: "M7 7h10v10H7zM4 13H3V3h10v1",
  play: "M6 4l10 6-10 6z",
  pause: "M7 4v12M13 4v12",
  menu: "M3 5h14M3 10h14M3 15h14",
  theme: "M16.5 12A7 7 0 1 1 8 3.5a6 6 0 0 0 8.5 8.5",
};

/** @typedef {keyof typeof PATHS} IconName */

/**
 * A decorative icon in the colour of the text.
 * @param {IconName} name
 */
export function icon(name) {
  return svg("svg", { class: "icon", viewBox: "0 0 20 20", "aria-hidden": "true" }, svg("path", { d: PATHS[name] }));
}
