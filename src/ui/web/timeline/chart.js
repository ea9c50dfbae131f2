// Draws the lanes. All bars of one kind in a lane are one SVG path, so that thousands of them need a few elements.

import { el, setText, svg, updateChildren } from '../dom.js';
import { formatDuration, formatTime, pluralize, triesText } from '../format.js';
import { fragmentWith } from '../url-state.js';
import { shownLanes } from './lanes.js';
import { isBlocked, markOf } from './spans.js';

/**
 * @typedef {import('./spans.js').Span} Span
 * @typedef {import('./lanes.js').Range} Range
 * @typedef {import('./lanes.js').Lane} Lane
 * @typedef {import('./lanes.js').LockGroup} LockGroup
 * @typedef {Range & {width: number, now: number, selected?: Span, related: Set<Span>}} Scene
 * @typedef {{span: Span, left: number, right: number, middle: number}} Bar
 */

const ROW_HEIGHT = 22;
const LANE_PADDING = 6;
/** Claims of one lane at the same time. Further ones are drawn over each other. */
const ROWS_MAX = 4;
const BAR_WIDTH_MIN = 2;
const CLICK_DISTANCE_MAX = 7;
const TICK_DISTANCE_MIN = 100;
const TICK_STEPS_MS = [
  1, 2, 5, 10, 20, 50, 100, 200, 500,
  ...[1, 2, 5, 10, 15, 30, 60, 120, 300, 600, 900, 1_800].map((seconds) => seconds * 1_000),
  ...[1, 2, 3, 6, 12, 24, 72, 168].map((hours) => hours * 3_600_000),
];

/** @type {WeakMap<Element, Bar[]>} */
const barsOfTrack = new WeakMap();

/**
 * @param {Scene} scene
 * @param {number} time
 */
function xOf({ from, to, width }, time) {
  return Math.round(Math.min(1, Math.max(0, (time - from) / (to - from))) * width * 10) / 10;
}

/** @param {Scene} scene */
function ticksOf({ from, to, width }) {
  const least = ((to - from) * TICK_DISTANCE_MIN) / Math.max(width, 1);
  const step = TICK_STEPS_MS.find((ms) => ms >= least) ?? least;
  const first = Math.ceil(from / step) * step;
  return { step, times: Array.from({ length: Math.floor((to - first) / step) + 1 }, (_, index) => first + index * step) };
}

/**
 * @param {Element} axis
 * @param {Scene} scene
 */
export function drawAxis(axis, scene) {
  const { step, times } = ticksOf(scene);
  const label = (/** @type {number} */ time) => (step >= 3_600_000
    ? formatTime(time).slice(5, 16) : formatTime(time).slice(11, step < 1_000 ? 23 : 19));
  const inside = times.filter((time) => xOf(scene, time) < scene.width - 30);
  axis.replaceChildren(...inside.map((time) => svg('text', { x: xOf(scene, time), y: 14, 'text-anchor': 'middle' }, label(time))));
}

/**
 * @param {Element} parent
 * @param {LockGroup[]} groups
 * @param {Scene} scene
 */
export function drawGroups(parent, groups, scene) {
  const create = (/** @type {LockGroup} */ { lock }) => el('div', { class: 'lock-group' },
    el('p', {}, el('a', { class: 'lock' }, lock), el('small')), el('div'));
  const createLane = (/** @type {Lane} */ { name, place }) => el('div', { class: 'lane' },
    el('div', { class: 'lane-name', title: `${name} ${place}` }, el('span', {}, name), el('small', {}, place)),
    svg('svg', { class: 'track', 'aria-hidden': 'true' }));
  updateChildren(parent, groups, (/** @type {LockGroup} */ { lock }) => lock, create,
    (/** @type {Element} */ { children: [heading, lanes] }, /** @type {LockGroup} */ group) => {
      heading.children[0].setAttribute('href', fragmentWith({ lock: group.lock, prefix: undefined, span: undefined }));
      const facts = [group.waited >= 1 && `${formatDuration(group.waited)} of waiting`, group.refused && triesText(group.refused)];
      setText(heading.children[1], facts.filter(Boolean).join(', ') || 'nobody waited');
      updateChildren(lanes, shownLanes(group.lanes), (/** @type {Lane} */ lane) => lane.key || lane.name, createLane,
        (/** @type {Element} */ node, /** @type {Lane} */ lane) => drawLane(node, lane, scene));
    });
}

/**
 * The span at or next to the pointer.
 * @param {MouseEvent} event
 */
export function spanAt({ clientX, clientY }) {
  const track = document.elementFromPoint(clientX, clientY)?.closest('.track');
  if (!track) return undefined;
  const box = track.getBoundingClientRect();
  const [x, y] = [clientX - box.left, clientY - box.top];
  const distance = (/** @type {Bar} */ bar) => Math.max(bar.left - x, x - bar.right, Math.abs(y - bar.middle) - ROW_HEIGHT / 2, 0);
  const near = (barsOfTrack.get(track) ?? []).filter((bar) => distance(bar) <= CLICK_DISTANCE_MAX);
  return near.sort((a, b) => distance(a) - distance(b))[0]?.span;
}

/**
 * @param {Element} node
 * @param {Lane} lane
 * @param {Scene} scene
 */
function drawLane(node, lane, scene) {
  const { selected, related } = scene;
  const { bars, height } = placeBars(lane.spans, scene);
  const emphasis = (/** @type {Span} */ span) => {
    if (span === selected) return 'selected';
    return related.has(span) ? 'related' : selected ? 'faded' : '';
  };
  const grid = ticksOf(scene).times.map((time) => `M${xOf(scene, time)} 0v${height}`).join('');
  const shapes = [svg('path', { class: 'ticks', d: grid })];
  if (selected?.lock === lane.spans[0].lock) {
    const x = xOf(scene, selected.start);
    shapes.push(svg('rect', { class: 'band', x, height, width: Math.max(1, xOf(scene, Math.min(selected.end, scene.now)) - x) }));
  }
  for (const [classes, alike] of Map.groupBy(bars, ({ span }) => `bar ${span.kind} ${emphasis(span)}`)) {
    shapes.push(svg('path', { class: classes, d: alike.map(outline).join('') }));
  }
  const marked = new Set();
  for (const { span, left, right, middle } of bars) {
    const text = right - left > 40 ? barText(span, scene.now) : '';
    if (text && text.length * 6.5 + 16 < right - left) {
      shapes.push(svg('text', { class: `on-${span.kind} ${emphasis(span)}`, x: left + 9, y: middle + 4 }, text));
    }
    const mark = span.end <= scene.to && markOf(span);
    const place = `${mark} ${Math.round(right / 6)} ${middle}`;
    if (mark && !marked.has(place)) shapes.push(svg('use', { class: `mark ${mark}`, href: `#mark-${mark}`, x: right, y: middle }));
    marked.add(place);
  }
  const track = node.children[1];
  track.setAttribute('height', String(height));
  track.replaceChildren(...shapes);
  barsOfTrack.set(track, bars);
  node.classList.toggle('involved', lane.spans.some((span) => span === selected || related.has(span)));
}

/**
 * Gives claims that overlap in time rows of their own. A hold continues the row of its wait.
 * @param {Span[]} spans sorted by their start
 * @param {Scene} scene
 */
function placeBars(spans, scene) {
  /** @type {number[]} */
  const rowEnds = [];
  const bars = [...Map.groupBy(spans, ({ claim }) => claim).values()].flatMap((parts) => {
    const edges = parts.map((span) => ({ span, left: xOf(scene, span.start), right: xOf(scene, Math.min(span.end, scene.now)) }));
    let row = rowEnds.findIndex((end) => end <= edges[0].left + BAR_WIDTH_MIN);
    if (row < 0) row = rowEnds.length < ROWS_MAX ? rowEnds.length : rowEnds.indexOf(Math.min(...rowEnds));
    rowEnds[row] = Math.max(rowEnds[row] ?? 0, ...edges.map(({ right }) => right));
    return edges.map((bar) => ({ ...bar, middle: LANE_PADDING + (row + 0.5) * ROW_HEIGHT }));
  });
  return { bars, height: rowEnds.length * ROW_HEIGHT + 2 * LANE_PADDING };
}

/** @param {Bar} bar */
function outline({ span, left, right, middle }) {
  const height = isBlocked(span) ? 14 : 18;
  // The gap separates holds that follow each other.
  const width = Math.max(BAR_WIDTH_MIN, right - left - 1).toFixed(1);
  return `M${left} ${middle - height / 2}h${width}v${height}h-${width}z`;
}

/**
 * @param {Span} span
 * @param {number} now
 */
function barText({ kind, count, duration, start, end }, now) {
  if (kind === 'tries') return triesText(count);
  if (kind === 'counted') return count ? pluralize(count, 'grant') : 'grants not reported';
  return start === -Infinity ? 'began earlier' : formatDuration(duration ?? Math.min(end, now) - start);
}
