// The pointer on the lanes: a click selects, a drag zooms.

import { inert } from '../inert-text.js';
import { spanAt } from './chart.js';

/** @typedef {import('./spans.js').Span} Span */

/** A shorter drag is a click. */
const DRAG_MIN = 6;

/**
 * `zoom` gets fractions of the axis.
 * @param {{lanes: HTMLElement, axis: Element, brush: HTMLElement}} elements
 * @param {{select: (span?: Span) => void, zoom: (left: number, right: number) => void, describe: (span: Span) => string}} actions
 */
export function followPointer({ lanes, axis, brush }, { select, zoom, describe }) {
  /** @type {number | undefined} */
  let startX;
  const edges = (/** @type {number[]} */ ...positions) => {
    const { left, width } = axis.getBoundingClientRect();
    return positions.map((x) => Math.min(1, Math.max(0, (x - left) / width))).sort((a, b) => a - b);
  };
  lanes.addEventListener('pointerdown', (event) => {
    if (event.button !== 0 || !(event.target instanceof SVGElement)) return;
    startX = event.clientX;
    lanes.setPointerCapture(event.pointerId);
  });
  lanes.addEventListener('pointermove', (event) => {
    const span = startX === undefined ? spanAt(event) : undefined;
    lanes.title = span ? inert(describe(span)) : '';
    lanes.classList.toggle('over-span', span !== undefined);
    if (startX === undefined) return;
    const [left, right] = edges(startX, event.clientX);
    const box = axis.getBoundingClientRect();
    brush.hidden = false;
    brush.style.left = `${box.left - lanes.getBoundingClientRect().left + left * box.width}px`;
    brush.style.width = `${(right - left) * box.width}px`;
  });
  lanes.addEventListener('pointerup', (event) => {
    if (startX === undefined) return;
    const [left, right] = edges(startX, event.clientX);
    if (Math.abs(event.clientX - startX) < DRAG_MIN) select(spanAt(event));
    else zoom(left, right);
  });
  lanes.addEventListener('lostpointercapture', () => {
    startX = undefined;
    brush.hidden = true;
  });
}
