// The most contended locks: a chart of the last minutes, and a table for a selected time window.

import { get } from '../api.js';
import { ContentionHistory, SPAN_MAX_MS } from '../contention-history.js';
import { byId, el, setText, updateChildren } from '../dom.js';
import { durationElement, formatDuration, formatInteger, integerElement, pluralize, triesText } from '../format.js';
import { drawLineChart } from '../line-chart.js';
import { timeOfOverview } from '../overview-stream.js';
import { lockLink } from '../selected-lock.js';
import { createTable } from '../table.js';
import { loadPastContention } from '../timeline/past-contention.js';
import { isInCurrentView } from '../views.js';
import { createStatusLine } from './status-line.js';

const COLORS = 6; // as many as style.css defines, and as many lines as the chart has at most
/** An overview contains the last minute. Longer windows are requested from the API, at most this often. */
const REQUEST_INTERVAL_MS = 5_000;
/** The locks in an overview and in the table. */
const LOCKS_SHOWN = 20;

export function createContentionPanel() {
  const statusLine = createStatusLine('contention');
  let history = new ContentionHistory();
  const colors = new ColorAssignment();
  const table = createContentionTable();
  byId('contention-table').append(table.element);
  let lastMinute;
  let now = 0;
  let revision; // of a replay
  let pastDueAt = 0; // when to load the time before the first overview
  let requestedAt = -Infinity;

  const showTable = ({ items, total }) => {
    table.update(items);
    setText(byId('contention-total'), totalText(total));
  };
  const requestWindow = async () => {
    const selected = byId('contention-window').value;
    requestedAt = performance.now();
    try {
      const contention = await get(`/v1/contention?window=${selected}&scope=cluster&limit=${LOCKS_SHOWN}`);
      if (selected === byId('contention-window').value) showTable(contention);
    } catch (error) {
      statusLine.showError(error);
    }
  };
  const updateTable = () => {
    if (byId('contention-window').value === '1m') {
      if (lastMinute) showTable(lastMinute);
    } else if (performance.now() - requestedAt > REQUEST_INTERVAL_MS) {
      requestWindow();
    }
  };
  const updateChart = () => {
    const measure = byId('chart-measure').value;
    const series = colors.assign(history.series(measure, COLORS));
    const formatValue = measure === 'wait_ms' ? formatDuration : formatInteger;
    drawLineChart(byId('chart'), series, now, history.span(now), formatValue);
    updateLegend(series, formatValue);
  };
  /** @param {boolean} isSidecar */
  const loadPast = async (isSidecar) => {
    const target = history;
    pastDueAt = Infinity;
    const past = await loadPastContention({ from: now - SPAN_MAX_MS, to: now }, isSidecar, lastMinute.items);
    if (past) target.addPast(past);
    else pastDueAt = performance.now() + REQUEST_INTERVAL_MS;
    updateChart();
  };

  byId('chart-measure').addEventListener('change', updateChart);
  byId('contention-window').addEventListener('change', () => { requestedAt = -Infinity; updateTable(); });
  new ResizeObserver(updateChart).observe(byId('chart'));

  return {
    update(overview) {
      const { contention, mode, replay } = overview;
      now = timeOfOverview(overview);
      if (revision !== replay?.current.revision) {
        revision = replay?.current.revision;
        history = new ContentionHistory();
        pastDueAt = 0;
      }
      statusLine.update(contention);
      if (contention !== undefined) {
        lastMinute = contention;
        history.add(now, contention.items);
      }
      if (!isInCurrentView('contention')) return;
      if (contention !== undefined && performance.now() >= pastDueAt) loadPast(mode !== undefined);
      updateTable();
      updateChart();
    },
  };
}

/** Gives each lock a color, which it keeps as long as it is in the chart. */
class ColorAssignment {
  #colors = new Map();

  assign(series) {
    const locks = new Set(series.map(({ lock }) => lock));
    for (const lock of [...this.#colors.keys()]) if (!locks.has(lock)) this.#colors.delete(lock);
    for (const lock of locks) {
      if (this.#colors.has(lock)) continue;
      const used = new Set(this.#colors.values());
      this.#colors.set(lock, [...Array(COLORS).keys()].find((color) => !used.has(color)));
    }
    return series.map((one) => ({ ...one, color: this.#colors.get(one.lock) }));
  }
}

function updateLegend(series, formatValue) {
  const create = ({ lock }) => el('li', {}, el('span'), lockLink(lock), el('data'));
  updateChildren(byId('chart-legend'), series, ({ lock }) => lock, create, (item, { color, points }) => {
    const { value } = points.at(-1);
    item.firstChild.className = `swatch color-${color}`;
    item.lastChild.value = value;
    setText(item.lastChild, formatValue(value));
  });
}

function totalText({ waits, wait_ms: waited, holds, recalls, refused_tries: refused }) {
  const counts = [pluralize(waits, 'wait'), triesText(refused), pluralize(holds, 'hold'), pluralize(recalls, 'recall')].join(', ');
  return `All locks together: ${counts}; total waiting time ${formatDuration(waited)}.`;
}

function createContentionTable() {
  return createTable('Most contended locks', [
    { header: 'Lock', value: (item) => lockLink(item.lock) },
    { header: 'Waiting now', value: (item) => integerElement(item.waiters), numeric: true },
    { header: 'Max. waiting', value: (item) => integerElement(item.waiters_max), numeric: true },
    { header: 'Time waited', value: timeWaited, numeric: true },
    { header: 'Waits', value: (item) => integerElement(item.waits), numeric: true },
    { header: 'Longest wait', value: (item) => durationElement(item.wait_max_ms), numeric: true },
    { header: 'Holds', value: (item) => integerElement(item.holds), numeric: true },
    { header: 'Time held', value: (item) => durationElement(item.hold_ms), numeric: true },
    { header: 'Recalls', value: (item) => integerElement(item.recalls), numeric: true },
    { header: 'Refused tries', value: (item) => integerElement(item.refused_tries), numeric: true },
  ], (item) => item.lock, 'No claim had to wait.');
}

/** The server counts in bounded memory: a lock that replaces another one in its list inherits the time of that lock. */
function timeWaited({ wait_ms: waited, overcount_ms: overcount }) {
  const element = durationElement(waited);
  if (overcount > 0) element.title = `Up to ${formatDuration(overcount)} of this may belong to another lock.`;
  return element;
}
