// Draws the lanes. All bars of one kind in a lane are one SVG path, so that thousands of them need a few elements.

import { el, setText, svg, updateChildren } from '../dom.js';
import { formatTime, pluralize, triesText } from '../format.js';
import { fragmentWith } from '../url-state.js';
import { describeGroup, durationText } from './coverage.js';
import { labelOf } from './labels.js';
import { shownLanes } from './lanes.js';
import { isBlocked, isStandby, markOf } from './spans.js';

/**
 * @typedef {import('./spans.js').Span} Span
 * @typedef {import('./lanes.js').Range} Range
 * @typedef {import('./lanes.js').Lane} Lane
 * @typedef {import('./lanes.js').LockGroup} LockGroup
 * @typedef {Range & import('./coverage.js').Coverage & {width: number, now: number, selected?: Span, related: Set<Span>}} Scene
 * @typedef {{span: Span, left: number, right: number, middle: number}} Bar
 */

const ROW_HEIGHT = 22;
const LANE_PADDING = 6;
/** A row with marks has a strip of this height above its bars. */
const MARK_SIZE = 12;
/** Where marks crowd, the earlier kinds get their places first. */
const MARKS = ['break', 'cycle', 'expiry', 'timeout'];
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
  const createLane = (/** @type {Lane} */ lane) => el('div', { class: 'lane' },
    el('div', { class: 'lane-name', title: labelOf(lane, [lane]).tooltip }, el('span'), el('small')),
    svg('svg', { class: 'track', 'aria-hidden': 'true' }));
  updateChildren(parent, groups, (/** @type {LockGroup} */ { lock }) => lock, create,
    (/** @type {Element} */ { children: [heading, lanes] }, /** @type {LockGroup} */ group) => {
      heading.children[0].setAttribute('href', fragmentWith({ lock: group.lock, span: undefined }));
      setText(heading.children[1], describeGroup(group, scene));
      const shown = shownLanes(group.lanes);
      updateChildren(lanes, shown, (/** @type {Lane} */ lane) => lane.key || lane.name, createLane,
        (/** @type {Element} */ node, /** @type {Lane} */ lane) => {
          const { name, place } = labelOf(lane, shown);
          setText(node.children[0].children[0], name);
          setText(node.children[0].children[1], place);
          drawLane(node, lane, scene);
        });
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
  const shapes = [svg('path', { class: 'ticks', d: grid }), ...gapShapes(scene, height)];
  if (selected?.lock === lane.spans[0].lock) {
    const x = xOf(scene, selected.start);
    shapes.push(svg('rect', { class: 'band', x, height, width: Math.max(1, xOf(scene, Math.min(selected.end, scene.now)) - x) }));
  }
  for (const [classes, alike] of Map.groupBy(bars, ({ span }) => `bar ${styleOf(span)} ${emphasis(span)}`)) {
    shapes.push(svg('path', { class: classes, d: alike.map(outline).join('') }));
  }
  for (const bar of bars) {
    const { span, left, right, middle } = bar;
    const text = right - left > 40 ? barText(span, scene.now) : '';
    if (text && text.length * 6.5 + 16 < right - left && !bars.some((other) => overlaps(bar, other))) {
      shapes.push(svg('text', { class: `on-${styleOf(span)} ${emphasis(span)}`, x: left + 9, y: middle + 4 }, text));
    }
  }
  const marks = placeMarks(bars, scene);
  for (const { mark, x, middle } of marks) shapes.push(svg('use', { class: `mark ${mark}`, href: `#mark-${mark}`, x, y: middle }));
  const track = node.children[1];
  track.setAttribute('height', String(height));
  track.replaceChildren(...shapes);
  barsOfTrack.set(track, [...bars, ...marks]);
  node.classList.toggle('involved', lane.spans.some((span) => span === selected || related.has(span)));
}

/**
 * Shades the times for which the lanes may be incomplete.
 * @param {Scene} scene
 * @param {number} height
 */
function gapShapes(scene, height) {
  const { from, to, incompleteBefore = from, unconfirmedAfter = to } = scene;
  return [[from, incompleteBefore], [unconfirmedAfter, to]].map((times) => times.map((time) => xOf(scene, time)))
    .filter(([left, right]) => left < right).map(([left, right]) => svg('rect', { class: 'gap', x: left, width: right - left, height }));
}

/**
 * @param {Bar} bar
 * @param {Bar} other
 */
function overlaps(bar, other) {
  return other !== bar && other.middle === bar.middle && other.left < bar.right - BAR_WIDTH_MIN && bar.left + BAR_WIDTH_MIN < other.right;
}

/**
 * Gives claims that overlap in time rows of their own. A hold continues the row of its wait.
 * @param {Span[]} spans sorted by their start
 * @param {Scene} scene
 */
function placeBars(spans, scene) {
  /** @type {number[]} */
  const rowEnds = [];
  const inRows = [...Map.groupBy(spans, ({ claim }) => claim).values()].flatMap((parts) => {
    const edges = parts.map((span) => ({ span, left: xOf(scene, span.start), right: xOf(scene, Math.min(span.end, scene.now)) }));
    let row = rowEnds.findIndex((end) => end <= edges[0].left + BAR_WIDTH_MIN);
    if (row < 0) row = rowEnds.length < ROWS_MAX ? rowEnds.length : rowEnds.indexOf(Math.min(...rowEnds));
    rowEnds[row] = Math.max(rowEnds[row] ?? 0, ...edges.map(({ right }) => right));
    return edges.map((bar) => ({ ...bar, row }));
  });
  const markedRows = [...new Set(inRows.filter(({ span }) => shownMark(span, scene)).map(({ row }) => row))];
  const middles = rowEnds.map((_, row) => (
    LANE_PADDING + (row + 0.5) * ROW_HEIGHT + markedRows.filter((marked) => marked <= row).length * MARK_SIZE));
  const bars = inRows.map(({ row, ...bar }) => ({ ...bar, middle: middles[row] }));
  return { bars, height: rowEnds.length * ROW_HEIGHT + markedRows.length * MARK_SIZE + 2 * LANE_PADDING };
}

/**
 * @param {Span} span
 * @param {Scene} scene
 */
function shownMark(span, scene) {
  return span.end <= scene.to && markOf(span);
}

/**
 * Puts each mark above the end of its bar. A mark also stands for close ones of its kind, and steps aside for other kinds.
 * @param {Bar[]} bars
 * @param {Scene} scene
 */
function placeMarks(bars, scene) {
  /** @type {(Bar & {mark: string, x: number})[]} */
  const placed = [];
  for (const mark of MARKS) {
    for (const { span, right, middle: barMiddle } of bars.filter((bar) => shownMark(bar.span, scene) === mark)) {
      const middle = barMiddle - (ROW_HEIGHT + MARK_SIZE) / 2 + 1;
      const near = placed.filter((other) => other.middle === middle && Math.abs(other.x - right) < 3 * MARK_SIZE);
      if (near.some((other) => other.mark === mark && Math.abs(other.x - right) < 1.5 * MARK_SIZE)) continue;
      const x = [0, 1, -1, -2].map((steps) => right + steps * MARK_SIZE)
        .find((place) => place >= 0 && place <= scene.width + 1 && near.every((other) => Math.abs(other.x - place) > MARK_SIZE - 1));
      if (x !== undefined) placed.push({ span, mark, x, middle, left: x - MARK_SIZE / 2, right: x + MARK_SIZE / 2 });
    }
  }
  return placed;
}

/** @param {Span} span */
function styleOf(span) {
  return isStandby(span) ? 'standby' : span.kind;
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
function barText({ kind, count, duration, start, end, beganEarlier }, now) {
  if (kind === 'tries') return triesText(count);
  if (kind === 'counted') return count ? pluralize(count, 'grant') : 'grants not reported';
  return durationText(duration ?? Math.min(end, now) - start, beganEarlier);
}
