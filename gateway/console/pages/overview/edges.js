// Draws the lines between the nodes of the diagram, wherever the style sheet has placed them.

import { svg } from "../../lib/dom.js";
import { patch } from "../../lib/patch.js";

/** @typedef {{from: string, to: string, look: string}} Edge `from` and `to` are the keys of nodes. */

/** From the bottom layer to the top one, for the stretches that lines share. */
const LOOKS = ["planned", "idle", "warning", "bad", "active"];
const RADIUS = 10;
/** The distance of a shared stretch from the node that its lines join. */
const TRUNK = 20;

/**
 * A path of horizontal and vertical lines with round corners.
 * @param {number[][]} points
 */
function roundedPath(points) {
  return points.map(([x, y], index) => {
    const [before, after] = [points[index - 1], points[index + 1]];
    if (!before || !after) return `${before ? "L" : "M"}${x} ${y}`;
    const toward = (/** @type {number[]} */ [otherX, otherY]) => {
      const step = (/** @type {number} */ distance) => Math.max(Math.min(distance / 2, RADIUS), -RADIUS);
      return `${x + step(otherX - x)} ${y + step(otherY - y)}`;
    };
    return `L${toward(before)}Q${x} ${y} ${toward(after)}`;
  }).join("");
}

/**
 * @param {DOMRect} from
 * @param {DOMRect} to
 * @param {boolean} joins Whether several lines end at `to`, as opposed to starting at `from`.
 */
function route(from, to, joins) {
  const [fromY, toY] = [from.top + from.height / 2, to.top + to.height / 2];
  if (to.left > from.right) {
    const x = joins ? to.left - TRUNK : from.right + TRUNK;
    return [[from.right, fromY], [x, fromY], [x, toY], [to.left, toY]];
  }
  // On a narrow screen, the nodes form an indented list.
  const x = (from.left + to.left) / 2;
  return joins ? [[from.left, fromY], [x, fromY], [x, to.top]] : [[x, from.bottom], [x, toY], [to.left, toY]];
}

/**
 * @param {SVGElement} canvas
 * @param {Element} nodes Has the nodes among its descendants.
 * @param {Edge[]} edges
 * @param {string} hub The key of the node at which the sources join.
 */
export function drawEdges(canvas, nodes, edges, hub) {
  const origin = canvas.getBoundingClientRect();
  const boxes = new Map([...nodes.querySelectorAll(".overview-node")].map((node) => {
    const { x, y, width, height } = node.getBoundingClientRect();
    return [node.getAttribute("data-key"), new DOMRect(x - origin.x, y - origin.y, width, height)];
  }));
  const pathsOf = (/** @type {string} */ look) => edges.flatMap((edge) => {
    const [from, to] = [boxes.get(edge.from), boxes.get(edge.to)];
    return edge.look === look && from && to ? [roundedPath(route(from, to, edge.to === hub))] : [];
  }).join("");
  patch(canvas, LOOKS.map((look) => svg("path", { class: look, d: pathsOf(look) })),
    svg("path", { class: "moving", d: pathsOf("active") }));
}
