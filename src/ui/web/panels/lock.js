// The selected lock: who holds it, who waits and why, and what happened before.

import { get, lockPath } from '../api.js';
import { claimNodes, processText, traceElement } from '../claim-names.js';
import { byId, el, setText } from '../dom.js';
import { durationElement, formatTime, idElement, integerElement, pluralize } from '../format.js';
import { identityElement } from '../identity.js';
import { clearSelectedLock, selectedLock } from '../selected-lock.js';
import { createTable } from '../table.js';
import { createBreakDialog } from './break-dialog.js';
import { createStatusLine } from './status-line.js';

const HISTORY_MAX = 50;

export function createLockPanel() {
  const panel = byId('lock');
  const statusLine = createStatusLine('lock');
  const tables = {
    holders: createHoldersTable(),
    queue: createQueueTable(),
    waits: createWaitsTable(),
    history: createHistoryTable(),
  };
  for (const [name, { element }] of Object.entries(tables)) byId(`lock-${name}`).append(element);
  const openBreakDialog = createBreakDialog((result) => {
    setText(byId('lock-break-result'), result);
    refresh();
  });
  let lock; // the name of the lock in the panel
  let overview = {};
  let records = []; // its history, which names the claims of recent waits
  let request; // the AbortController of the request in progress
  let previousFocus; // gets the focus back when the panel closes

  const refresh = async () => {
    if (lock === undefined || request) return;
    // If another lock is selected meanwhile, `request` changes and this response is dropped.
    const current = request = new AbortController();
    try {
      const path = lockPath(lock);
      const [state, history] = await Promise.all([
        get(`${path}/why`, current.signal),
        get(`${path}/history?limit=${HISTORY_MAX}`, current.signal),
      ]);
      if (request !== current) return;
      statusLine.update(state);
      showState(state, tables);
      records = history.items;
      tables.history.update(records);
      setText(byId('lock-history-gap'), history.dropped_up_to ? '(it was full, so older records may be missing)' : '');
    } catch (error) {
      if (request === current) statusLine.showError(error);
    } finally {
      if (request === current) request = undefined;
    }
  };

  const open = () => {
    clear(lock, tables);
    records = [];
    statusLine.clear();
    showRecentWaits(overview, lock, records, tables.waits);
    byId('lock-title').focus({ preventScroll: true });
    byId('timeline').scrollIntoView({ block: 'start' });
    refresh();
  };
  const close = () => {
    const canFocus = previousFocus?.isConnected && previousFocus !== document.body;
    (canFocus ? previousFocus : byId('lock-name')).focus();
  };
  const followSelection = () => {
    const name = selectedLock();
    if (name === lock) return;
    request?.abort();
    request = undefined;
    if (lock === undefined) previousFocus = document.activeElement;
    lock = name;
    panel.hidden = lock === undefined;
    if (lock === undefined) close();
    else open();
  };

  byId('lock-close').addEventListener('click', clearSelectedLock);
  byId('lock-break').addEventListener('click', () => openBreakDialog(lock, overview));
  addEventListener('hashchange', followSelection);
  followSelection();

  return {
    update(newOverview) {
      overview = newOverview;
      byId('lock-break').hidden = overview.replay !== undefined;
      showRecentWaits(overview, lock, records, tables.waits);
      refresh();
    },
  };
}

function clear(lock, tables) {
  setText(byId('lock-title'), `Lock ${lock}`);
  for (const part of ['state', 'summary', 'queue-length', 'history-gap', 'break-result']) setText(byId(`lock-${part}`), '');
  for (const table of Object.values(tables)) table.update([]);
}

function showState({ state, why, holders, queue, queue_length: length }, tables) {
  setText(byId('lock-state'), state);
  byId('lock-state').dataset.state = state;
  setText(byId('lock-summary'), why);
  tables.holders.update(holders);
  tables.queue.update(queue);
  const shown = length > queue.length ? `, first ${queue.length} shown` : '';
  setText(byId('lock-queue-length'), `(${pluralize(length, 'claim')}${shown})`);
}

function showRecentWaits({ contention }, lock, records, table) {
  const waits = contention?.items.find((item) => item.lock === lock)?.samples ?? [];
  byId('lock-waits-section').hidden = waits.length === 0;
  table.update(waits.map((wait) => ({
    ...wait,
    app: records.find((record) => claimKey(record) === claimKey(wait))?.app,
    blocker: records.find((record) => record.claim_id === wait.behind),
  })));
}

const claimKey = ({ identity, claim_id }) => `${identity} ${claim_id}`;
const claimColumns = [
  { header: 'Who', value: (claim) => el('span', {}, ...claimNodes(claim)) },
  { header: 'Sidecar', value: (claim) => identityElement(claim.identity) },
  { header: 'Process', value: processText },
];

function createHoldersTable() {
  return createTable('Holders', [
    ...claimColumns,
    { header: 'Mode', value: modeText },
    { header: 'Fencing token', value: (holder) => integerElement(holder.token), numeric: true },
    { header: 'Held for', value: (holder) => durationElement(holder.held_ms), numeric: true },
    { header: 'State', value: holderState },
    { header: 'Value and metadata', value: appData },
  ], claimKey, 'No claim holds this lock.');
}

function createQueueTable() {
  return createTable('Wait queue', [
    { header: '#', value: (waiter) => integerElement(waiter.position), numeric: true },
    ...claimColumns,
    { header: 'Mode', value: modeText },
    { header: 'Priority', value: (waiter) => integerElement(waiter.priority), numeric: true },
    { header: 'Reason', value: (waiter) => waiter.why },
  ], claimKey, 'No claim waits for this lock.');
}

function createWaitsTable() {
  return createTable('Recent waits', [
    ...claimColumns,
    { header: 'Waited', value: (wait) => durationElement(wait.waited_ms), numeric: true },
    { header: 'Blocked by', value: ({ blocker, behind }) => (blocker ? el('span', {}, ...claimNodes(blocker)) : idElement(behind)) },
    { header: 'Trace', value: (wait) => traceElement(wait.trace_id) },
    { header: 'Time since grant', value: (wait) => durationElement(wait.ago_ms), numeric: true },
  ], (wait) => `${claimKey(wait)} ${wait.waited_ms}`);
}

function createHistoryTable() {
  return createTable('History, newest first', [
    { header: 'Time (UTC) and revision', value: timeElement },
    { header: 'Event', value: ({ event, cause }) => (cause ? `${event}: ${cause}` : event) },
    ...claimColumns.slice(0, -1),
    { header: 'Call site', value: (entry) => entry.app?.call_site },
    { header: 'Fencing token', value: (entry) => integerElement(tokenOf(entry)), numeric: true },
    { header: 'Waited', value: (entry) => durationElement(entry.waited_ms), numeric: true },
    { header: 'Held', value: (entry) => durationElement(entry.held_ms), numeric: true },
    { header: 'Note', value: (entry) => entry.note },
    { header: 'Trace', value: (entry) => traceElement(entry.trace_id) },
  ], (entry) => entry.revision, 'No history is recorded for this lock.');
}

function timeElement({ time, revision }) {
  const when = time === undefined ? 'unknown' : el('time', { datetime: time }, formatTime(time));
  return el('span', {}, when, ' ', el('small', {}, '#', integerElement(revision)));
}

/** `exclusive`, `shared`, or `semaphore 1 of 2`: the claim's permits and the limit. */
function modeText({ mode, permits, limit }) {
  if (permits === undefined) return mode;
  return limit === undefined ? `${mode} ${permits}` : `${mode} ${permits} of ${limit}`;
}

function holderState({ delegated, user, breaking }) {
  const states = [];
  if (delegated) states.push(user ? `delegated, used by ${user.claim_id}` : 'delegated');
  if (breaking) states.push('break requested');
  return states.join(', ');
}

/** The value and metadata that the app has attached to its claim. */
function appData({ value, metadata = {} }) {
  const pairs = Object.entries(metadata).map(([name, text]) => `${name}=${text}`);
  return [...(value === undefined ? [] : [`“${value}”`]), ...pairs].join(' ');
}

/** A history entry lists all locks of the claim. */
function tokenOf({ locks }) {
  return locks.find(({ name }) => name === selectedLock())?.token;
}
