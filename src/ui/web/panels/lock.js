// The selected lock: who holds it, who waits and why, and what happened before.

import { getCached, lockPath } from '../api.js';
import { claimName, isCandidate, nameElement, processText, traceElement, withoutIds } from '../claim-names.js';
import { byId, el, setText } from '../dom.js';
import { durationElement, formatTime, integerElement, leaseText, pluralize, tokenElement } from '../format.js';
import { identityElement } from '../identity.js';
import { readLockHistory } from '../lock-history.js';
import { selectedLock } from '../selected-lock.js';
import { createTable } from '../table.js';
import { createStatusLine } from './status-line.js';

/** A history that took several requests is read less often. */
const PAUSE_PER_FURTHER_REQUEST_MS = 1_000;

const DELEGATED = 'A sidecar with the delegation grants this lock by itself. To see its holders and waiters, run “sidelock locks why”.';

export function createLockPanel() {
  const [statusLine, historyLine] = ['lock', 'lock-history'].map(createStatusLine);
  const tables = { holders: createHoldersTable(), queue: createQueueTable(), history: createHistoryTable() };
  byId('lock-holders').append(tables.holders.element);
  byId('lock-queue').append(tables.queue.element);
  byId('lock-history-table').append(tables.history.element);
  let lock; // the name of the lock in the panel
  let state;
  let history;
  let historyDueAt = 0;
  let request; // the AbortController of the requests in progress

  const redraw = () => {
    // The panel only grows. A queue that changes every second would make the timeline below it jump.
    byId('lock').style.minHeight = state ? `${byId('lock').offsetHeight}px` : '';
    showState(state, tables);
    tables.history.update(history?.records ?? []);
    setText(byId('lock-history-remark'), history?.remark ?? 'The history is not loaded yet.');
  };
  /** @param {AbortSignal} signal */
  const loadState = async (signal) => {
    const loaded = await getCached(`${lockPath(lock)}/why`, signal);
    signal.throwIfAborted();
    if (loaded.history[0]?.revision !== state?.history[0]?.revision) historyDueAt = 0;
    state = loaded;
    statusLine.updateCached(state);
  };
  /** @param {AbortSignal} signal */
  const loadHistory = async (signal) => {
    if (performance.now() < historyDueAt) return;
    const loaded = await readLockHistory(lock, signal);
    signal.throwIfAborted();
    history = loaded;
    historyDueAt = performance.now() + (history.requests - 1) * PAUSE_PER_FURTHER_REQUEST_MS;
    historyLine.clear();
  };
  const refresh = async () => {
    if (lock === undefined || request) return;
    const { signal } = request = new AbortController();
    for (const [load, line] of [[loadState, statusLine], [loadHistory, historyLine]]) {
      await load(signal).then(redraw, (error) => signal.aborted || line.showError(error));
      if (signal.aborted) return; // Another lock is selected.
    }
    request = undefined;
  };

  const followSelection = () => {
    if (selectedLock() === lock) return;
    request?.abort();
    request = state = history = undefined;
    historyDueAt = 0;
    lock = selectedLock();
    if (lock === undefined) return;
    setText(byId('lock-title'), `Lock ${lock}`);
    byId('lock-title').focus({ preventScroll: true });
    byId('lock-break').href = `#view=operations&break=${encodeURIComponent(lock)}`;
    byId('lock-prefix').querySelector('a').href = `#prefix=${encodeURIComponent(lock)}`;
    setText(byId('lock-prefix').querySelector('code'), lock);
    statusLine.clear();
    historyLine.clear();
    redraw();
    refresh();
  };
  addEventListener('resize', () => { byId('lock').style.minHeight = ''; });
  addEventListener('hashchange', followSelection);
  followSelection();

  return {
    redraw,
    update({ replay }) {
      byId('lock-break').hidden = replay !== undefined;
      refresh();
    },
  };
}

function showState(explanation, tables) {
  const { state = '', why = '', holders = [], queue = [], queue_length: length = 0, history = [] } = explanation ?? {};
  const claims = [...holders.map((holder) => holder.user ?? holder), ...queue, ...history];
  byId('lock').querySelector('.body').hidden = explanation === undefined;
  setText(byId('lock-state'), state);
  byId('lock-state').dataset.state = state;
  // A search for `orders` finds a free lock, even while `orders/42` is contended.
  byId('lock-prefix').hidden = state !== 'free';
  // A node of an earlier release says "without history" after it has searched only its newest records.
  const summary = why.replace(/^free, without history/, 'free');
  const isUnreported = holders.some(({ delegated }) => delegated);
  setText(byId('lock-summary'), withoutIds(summary, claims) + (isUnreported ? `. ${DELEGATED}` : ''));
  tables.holders.update(holders);
  tables.queue.update(queue.map((waiter) => ({ ...waiter, why: (isCandidate(waiter) ? 'standby: ' : '') + withoutIds(waiter.why, claims) })));
  const shown = length > queue.length ? `, first ${queue.length} shown` : '';
  setText(byId('lock-queue-length'), `(${pluralize(length, 'claim')}${shown})`);
}

const claimKey = ({ identity, claim_id }) => `${identity} ${claim_id}`;
const claimColumns = [
  { header: 'Who', value: nameElement },
  { header: 'Sidecar', value: (claim) => identityElement(claim.identity) },
  { header: 'Process', value: processText },
];

function createHoldersTable() {
  // The cluster knows only the first claim of a delegation, which has usually ended.
  const ofClaim = (value) => (holder) => (holder.delegated ? '' : value(holder));
  return createTable('Holders', [
    { header: 'Who', value: (holder) => (holder.delegated ? el('em', { class: 'muted' }, 'granted by its pod') : nameElement(holder)) },
    { header: 'Sidecar', value: (holder) => identityElement(holder.identity) },
    { header: 'Process', value: ofClaim(processText) },
    { header: 'Mode', value: modeText },
    { header: 'Fencing token', value: ofClaim((holder) => tokenElement(holder.token)), numeric: true },
    { header: 'Held for', value: ofClaim((holder) => durationElement(holder.held_ms)), numeric: true },
    { header: 'Lease', value: leaseText },
    { header: 'State', value: holderState },
    { header: 'Value and metadata', value: ofClaim(appData) },
  ], claimKey, 'No claim holds this lock.');
}

function createQueueTable() {
  return createTable('Wait queue', [
    { header: '#', value: (waiter) => integerElement(waiter.position), numeric: true },
    ...claimColumns,
    { header: 'Mode', value: modeText },
    { header: 'Priority', value: (waiter) => integerElement(waiter.priority), numeric: true },
    { header: 'Reason', value: (waiter) => waiter.why },
  ], claimKey, 'No claim waits in the cluster’s queue.');
}

function createHistoryTable() {
  return createTable('History, newest first', [
    { header: 'Time (UTC) and revision', value: timeElement },
    { header: 'Event', value: ({ event, cause }) => (cause ? `${event}: ${cause}` : event) },
    ...claimColumns.slice(0, -1),
    { header: 'Call site', value: (entry) => entry.app?.call_site },
    { header: 'Fencing token', value: (entry) => tokenElement(tokenOf(entry)), numeric: true },
    { header: 'Waited', value: (entry) => durationElement(entry.waited_ms), numeric: true },
    { header: 'Held', value: (entry) => durationElement(entry.held_ms), numeric: true },
    { header: 'Note', value: (entry) => entry.note },
    { header: 'Trace', value: (entry) => traceElement(entry.trace_id) },
  ], (entry) => entry.revision);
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
  if (delegated) states.push(user ? `delegated, used by ${claimName(user)}` : 'delegated');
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
