// Draws a directed graph as SVG.

import { svg } from './dom.js';
import { shorten } from './format.js';
import { layoutGraph } from './graph-layout.js';
import { inert } from './inert-text.js';

const CHAR_WIDTH = 7.3; // of the monospaced font at 12 px
const LABEL_CHARS_MAX = 24;

const drawnGraphs = new WeakMap(); // from the SVG element to what it shows

/**
 * `nodes` is a list of {id, kind, label, subLabel, tooltip, href}, `edges` of {from, to, kind, label, tooltip,
 * ignoreForLayout}. `kind` becomes a CSS class. For `mayStack`, see `layoutGraph`.
 */
export function drawGraph(svgNode, nodes, edges, { mayStack = false } = {}) {
  const maxWidth = svgNode.parentElement.clientWidth;
  // Drawing an unchanged graph again every second would lose the focus and the tooltip.
  const content = JSON.stringify([nodes, edges, maxWidth]);
  if (drawnGraphs.get(svgNode) === content) return;
  drawnGraphs.set(svgNode, content);

  const boxes = nodes.map((node) => ({ ...node, ...boxSize(node) }));
  const { positions, width, height } = layoutGraph(boxes, edges, maxWidth, mayStack);
  const focusedKey = svgNode.contains(document.activeElement) ? document.activeElement.dataset.key : undefined;
  svgNode.setAttribute('width', width);
  svgNode.setAttribute('height', height);
  svgNode.replaceChildren(
    ...edges.map((edge) => drawEdge(edge, positions.get(edge.from), positions.get(edge.to))),
    ...boxes.map((box) => drawBox(box, positions.get(box.id))),
  );
  const focused = [...svgNode.querySelectorAll('a')].find((link) => link.dataset.key === focusedKey);
  focused?.focus({ preventScroll: true });
}

function boxSize({ label, subLabel = '' }) {
  const chars = Math.min(LABEL_CHARS_MAX, Math.max([...inert(label)].length, [...inert(subLabel)].length));
  return { width: Math.max(44, chars * CHAR_WIDTH + 20), height: subLabel ? 40 : 28 };
}

function drawBox({ id, kind, label, subLabel, tooltip, href, width, height }, { x, y }) {
  const text = (content, baseline, name) => svg(
    'text', { x: x + width / 2, y: baseline, 'text-anchor': 'middle', class: name }, shorten(inert(content), LABEL_CHARS_MAX),
  );
  const group = svg('g', { class: `node ${kind}`, 'data-node': id },
    svg('title', {}, tooltip),
    svg('rect', { x, y, width, height, rx: kind === 'lock' ? 4 : height / 2 }),
    text(label, y + (subLabel ? 17 : 18), 'label'),
    subLabel ? text(subLabel, y + 32) : undefined,
  );
  return href ? svg('a', { href, 'data-key': id, 'aria-label': tooltip }, group) : group;
}

function drawEdge({ from, to, kind, label, tooltip }, start, end) {
  const { line, arrowhead, labelAt } = edgeShape(start, end);
  return svg('g', { class: `edge ${kind}`, 'data-from': from, 'data-to': to, 'data-kind': kind },
    svg('title', {}, tooltip),
    svg('path', { class: 'line', d: line }),
    svg('path', { class: 'arrowhead', d: arrowhead }),
    label ? svg('text', { ...labelAt, 'text-anchor': 'middle' }, label) : undefined,
  );
}

/** Chooses the curve of an edge by the columns of its ends. */
function edgeShape(from, to) {
  if (from.column < to.column) return forwardEdge(from, to);
  if (from.column === to.column) return sameColumnEdge(from, to);
  return backwardEdge(from, to);
}

/** From the right side of one box to the left side of the other. */
function forwardEdge(from, to) {
  const [x1, y1] = [from.x + from.width, from.y + from.height / 2];
  const [x2, y2] = [to.x, to.y + to.height / 2];
  const bend = Math.min(60, (x2 - x1) / 2);
  return {
    line: `M${x1} ${y1}C${x1 + bend} ${y1} ${x2 - bend} ${y2} ${x2 - 6} ${y2}`,
    arrowhead: `M${x2} ${y2}l-8 -4v8z`,
    labelAt: { x: (x1 + x2) / 2, y: (y1 + y2) / 2 - 5 },
  };
}

/** Around the left side of the column. */
function sameColumnEdge(from, to) {
  const [x1, y1] = [from.x, from.y + from.height / 2];
  const [x2, y2] = [to.x, to.y + to.height / 2 + (from.y > to.y ? 6 : -6)];
  const left = Math.min(x1, x2) - 22;
  return {
    line: `M${x1} ${y1}C${left} ${y1} ${left} ${y2} ${x2 - 6} ${y2}`,
    arrowhead: `M${x2} ${y2}l-8 -4v8z`,
    labelAt: { x: left, y: (y1 + y2) / 2 },
  };
}

/** Below both boxes. */
function backwardEdge(from, to) {
  const [x1, y1] = [from.x + from.width / 2, from.y + from.height];
  const [x2, y2] = [to.x + to.width / 2, to.y + to.height];
  const bottom = Math.max(y1, y2) + 26;
  return {
    line: `M${x1} ${y1}C${x1} ${bottom} ${x2} ${bottom} ${x2} ${y2 + 6}`,
    arrowhead: `M${x2} ${y2}l-4 8h8z`,
    labelAt: { x: (x1 + x2) / 2, y: bottom - 9 },
  };
}
