// Draws series of values over the last minutes as an SVG line chart.

import { svg } from './dom.js';
import { formatDuration } from './format.js';

const HEIGHT = 190;
const MARGIN = { left: 72, right: 10, top: 10, bottom: 22 };
/** Points arrive every second. A longer gap means that the connection was lost, so the line is interrupted. */
const GAP_MS = 3_500;
const TICK_STEPS_MS = [1_000, 2_000, 5_000, 10_000, 15_000, 30_000, 60_000, 120_000];
const TICK_DISTANCE_MIN = 75;

/**
 * `series` is a list of {color, points: [{at, value}]}. The chart ends at `now` and covers `span` milliseconds.
 * `formatValue` labels the vertical axis.
 */
export function drawLineChart(node, series, now, span, formatValue) {
  const width = Math.max(260, node.clientWidth);
  const plotWidth = width - MARGIN.left - MARGIN.right;
  const plotHeight = HEIGHT - MARGIN.top - MARGIN.bottom;
  const highest = Math.max(1, ...series.flatMap(({ points }) => points.map(({ value }) => value)));
  const step = roundStep(highest / 3);
  const axisMax = step * Math.ceil(highest / step);
  const x = (at) => MARGIN.left + plotWidth * (1 - (now - at) / span);
  const y = (value) => MARGIN.top + plotHeight * (1 - value / axisMax);

  const grid = svg('g', { class: 'grid' });
  for (let value = 0; value <= axisMax; value += step) {
    grid.append(
      svg('line', { x1: MARGIN.left, x2: width - MARGIN.right, y1: y(value), y2: y(value) }),
      svg('text', { x: MARGIN.left - 6, y: y(value) + 4, 'text-anchor': 'end' }, formatValue(value)),
    );
  }
  const tickStep = TICK_STEPS_MS.find((ms) => (ms / span) * plotWidth >= TICK_DISTANCE_MIN) ?? span;
  for (let age = 0; age <= span; age += tickStep) {
    const label = age === 0 ? 'now' : formatDuration(age).replace('.0', '');
    const anchor = age === 0 ? 'end' : 'middle';
    grid.append(svg('text', { x: x(now - age), y: HEIGHT - 6, 'text-anchor': anchor }, label));
  }
  if (series.length === 0) {
    grid.append(svg('text', { x: x(now - span / 2), y: y(axisMax / 2), 'text-anchor': 'middle' }, 'None in this time'));
  }
  const lines = series.map(({ color, points }) =>
    svg('path', { class: `line color-${color}`, d: linePath(points.filter(({ at }) => at >= now - span), x, y) }));

  node.setAttribute('viewBox', `0 0 ${width} ${HEIGHT}`);
  node.setAttribute('height', HEIGHT);
  // Later elements cover earlier ones, so the most contended lock comes last.
  node.replaceChildren(grid, ...lines.reverse());
}

function linePath(points, x, y) {
  let previousAt = -Infinity;
  return points.map(({ at, value }) => {
    const command = at - previousAt > GAP_MS ? 'M' : 'L';
    previousAt = at;
    return `${command}${x(at).toFixed(1)} ${y(value).toFixed(1)}`;
  }).join('');
}

/** Rounds up to 1, 2, 5, 10, 20, 50, ... */
function roundStep(min) {
  const power = 10 ** Math.floor(Math.log10(Math.max(1, min)));
  return [1, 2, 5, 10].map((factor) => factor * power).find((step) => step >= min);
}
