// The most contended locks of a selected time window.

import { get } from '../api.js';
import { byId, el, setText } from '../dom.js';
import { durationElement, formatDuration, integerElement, pluralize, triesText } from '../format.js';
import { lockLink } from '../selected-lock.js';
import { createTable } from '../table.js';
import { isInCurrentView } from '../views.js';
import { createStatusLine } from './status-line.js';

/** An overview contains the last minute. Longer windows are requested from the API, at most this often. */
const REQUEST_INTERVAL_MS = 5_000;
/** The locks in an overview and in the table. */
const LOCKS_SHOWN = 20;
const MS_OF_WINDOW = { '1m': 60_000, '10m': 600_000, '1h': 3_600_000 };

export function createContentionPanel() {
  const statusLine = createStatusLine('contention');
  const table = createContentionTable();
  byId('contention-table').append(table.element);
  let lastMinute;
  let requestedAt = -Infinity;

  const showTable = ({ items, total, window, covers_ms: covered }) => {
    table.update(items, covered ? `No wait is recorded for the last ${formatDuration(covered)}.` : 'No wait is recorded.');
    // Servers of earlier releases do not report which time their figures cover.
    const isPartial = covered !== undefined && covered < MS_OF_WINDOW[window];
    byId('contention-coverage').hidden = !isPartial;
    if (isPartial) setText(byId('contention-coverage'), coverageText(covered));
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

  byId('contention-window').addEventListener('change', () => { requestedAt = -Infinity; updateTable(); });

  return {
    update({ contention }) {
      statusLine.update(contention);
      lastMinute = contention ?? lastMinute;
      if (isInCurrentView('contention')) updateTable();
    },
  };
}

function coverageText(covered) {
  if (covered === 0) return 'The figures of this time are unknown, because only a leader keeps them.';
  return `These figures cover only the last ${formatDuration(covered)}. A new leader starts without figures.`;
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
    { header: 'Main blocker', value: ({ blocker }) => blocker && el('strong', {}, blocker) },
  ], (item) => item.lock);
}

/** The server counts in bounded memory: a lock that replaces another one in its list inherits the time of that lock. */
function timeWaited({ wait_ms: waited, overcount_ms: overcount }) {
  const element = durationElement(waited);
  if (overcount > 0) element.title = `Up to ${formatDuration(overcount)} of this may belong to another lock.`;
  return element;
}
