// The locks that are held now. The server searches and sorts them, so the page never has more than the rows that it shows.

import { getCached } from '../api.js';
import { isCandidate, nameElement, processText, traceElement } from '../claim-names.js';
import { el, setText } from '../dom.js';
import { durationElement, formatInteger, integerElement, leaseText, pluralize } from '../format.js';
import { identityElement } from '../identity.js';
import { fromInert } from '../inert-text.js';
import { lockLink } from '../selected-lock.js';
import { createTable } from '../table.js';
import { isInCurrentView } from '../views.js';
import { createStatusLine } from './status-line.js';

/**
 * @typedef {{name: string, mode: string, holder: import('../claim-names.js').Claim, holder_count: number, held_ms?: number,
 *   waiters: number, delegated: boolean, durable?: boolean, expires_in_ms?: number, hasOnlyStandbys?: boolean}} HeldLock
 * @typedef {{lock: string, waiter: import('../claim-names.js').Claim}} Wait
 * @typedef {{items: HeldLock[], total: number, truncated: boolean}} HeldLocks
 */

/** Each request makes a node read all locks. So the pause after a slow one grows, and nothing out of view is refreshed. */
const PAUSE_MIN_MS = 3_000;
const PAUSE_MAX_MS = 10_000;
const PAUSE_PER_REQUEST_TIME = 10;
const TYPING_PAUSE_MS = 200;

/** @type {{header: string, value: (lock: HeldLock) => Node | string, numeric?: boolean, sort?: string}[]} */
const COLUMNS = [
  { header: 'Lock', value: ({ name }) => lockLink(name), sort: 'name' },
  { header: 'Holder', value: holderElement },
  { header: 'Sidecar', value: ({ holder }) => identityElement(holder.identity), sort: 'holder' },
  { header: 'Process', value: ({ holder, delegated }) => (delegated ? '' : processText(holder)) },
  { header: 'Mode', value: ({ mode }) => mode },
  { header: 'Held for', value: (lock) => (lock.delegated ? '' : durationElement(lock.held_ms)), numeric: true, sort: 'age' },
  { header: 'Waiters', value: waitersElement, numeric: true, sort: 'waiters' },
  { header: 'Lease', value: leaseText },
  { header: 'Trace', value: ({ holder, delegated }) => (delegated ? '' : traceElement(holder.trace_id)) },
];

/** @param {string} name */
const part = (name) => /** @type {HTMLInputElement} */ (document.getElementById(`held-${name}`));

export class HeldLocksPanel {
  #statusLine = createStatusLine('held-locks');
  #table = createTable('Held locks', COLUMNS, (/** @type {HeldLock} */ { name }) => name);
  /** @type {HeldLock[]} */
  #items = [];
  /** @type {Wait[]} */
  #waits = [];
  #sort = 'age';
  #isDescending = true;
  #isInView = false;
  #isLoading = false;
  #dueAt = 0;
  /**
   * Of a replay.
   * @type {number | undefined}
   */
  #revision;

  constructor() {
    part('table').append(this.#table.element);
    part('table').addEventListener('click', ({ target }) => {
      if (target instanceof HTMLElement && target.dataset.sort) this.#sortBy(target.dataset.sort);
    });
    let typing = 0;
    part('search').addEventListener('input', () => {
      clearTimeout(typing);
      typing = window.setTimeout(() => this.#load(), TYPING_PAUSE_MS);
    });
    part('limit').addEventListener('change', () => this.#load());
    new IntersectionObserver((changes) => { this.#isInView = changes.at(-1)?.isIntersecting === true; }).observe(part('locks'));
    this.#load();
  }

  /** @param {{replay?: {current: {revision: number}}, waits?: {edges: Wait[]}}} overview */
  update({ replay, waits }) {
    this.#waits = waits?.edges ?? this.#waits;
    if (this.#isInView) this.#showRows();
    const hasMoved = replay?.current.revision !== this.#revision;
    this.#revision = replay?.current.revision;
    if (hasMoved) this.#dueAt = 0;
    if (hasMoved || (this.#isInView && !document.hidden && performance.now() >= this.#dueAt)) this.#load();
  }

  redraw() {
    this.#showRows();
    if (performance.now() >= this.#dueAt) this.#load();
  }

  #showRows() {
    const waits = Map.groupBy(this.#waits, ({ lock }) => lock);
    this.#table.update(this.#items.map((lock) => ({ ...lock, hasOnlyStandbys: waits.get(lock.name)?.every(({ waiter }) => isCandidate(waiter)) })));
  }

  /** @param {string} sort */
  #sortBy(sort) {
    this.#isDescending = sort === this.#sort ? !this.#isDescending : COLUMNS.some((column) => column.sort === sort && column.numeric);
    this.#sort = sort;
    this.#load();
  }

  #path() {
    const search = encodeURIComponent(fromInert(part('search').value).toWellFormed());
    const order = this.#isDescending ? 'desc' : 'asc';
    return `/v1/held-locks?sort=${this.#sort}&order=${order}&limit=${part('limit').value}${search && `&search=${search}`}`;
  }

  /** Sends one request at a time. If the question changes meanwhile, drops the answer and asks again. */
  async #load() {
    if (this.#isLoading || !isInCurrentView('held-locks')) return;
    this.#isLoading = true;
    const [path, revision, began] = [this.#path(), this.#revision, performance.now()];
    /** @type {HeldLocks | Error} */
    const answer = await getCached(path).catch((error) => error);
    const now = performance.now();
    this.#dueAt = now + Math.min(PAUSE_MAX_MS, Math.max(PAUSE_MIN_MS, (now - began) * PAUSE_PER_REQUEST_TIME));
    this.#isLoading = false;
    if (path !== this.#path() || revision !== this.#revision) this.#load();
    else if ('status' in answer && answer.status === 403) this.#statusLine.showForbidden();
    else if (answer instanceof Error) this.#statusLine.showError(answer);
    else this.#show(answer);
  }

  /** @param {HeldLocks} locks */
  #show(locks) {
    const { items, total, truncated } = locks;
    this.#statusLine.updateCached(locks, truncated ? 'This list is incomplete: there are too many locks to read all of them.' : '');
    this.#items = items;
    this.#showRows();
    this.#table.showOrder(this.#sort, this.#isDescending);
    const isSearch = part('search').value !== '';
    const shown = items.length < total ? `${formatInteger(items.length)} of ` : '';
    setText(part('count'), shown + pluralize(total, isSearch ? 'matching lock' : 'lock'));
    setText(part('empty'), isSearch ? 'No held lock matches. The search is case-sensitive.' : 'No lock is held.');
    part('empty').hidden = items.length > 0;
  }
}

/** @param {HeldLock} lock */
function holderElement({ holder, holder_count: count, delegated }) {
  if (delegated) return el('em', { class: 'muted', title: 'The lock is delegated. Only its sidecar knows whether an app holds it now.' }, 'granted by its pod');
  return el('span', {}, nameElement(holder), count > 1 ? el('small', {}, ` and ${formatInteger(count - 1)} more`) : undefined);
}

/** @param {HeldLock} lock */
function waitersElement({ waiters, delegated, hasOnlyStandbys }) {
  if (delegated && waiters === 0) return el('span', { class: 'muted' }, 'unknown');
  if (waiters > 0 && hasOnlyStandbys) return el('span', { class: 'muted' }, integerElement(waiters), ' on standby');
  return el('span', { class: waiters > 0 ? 'count' : 'muted' }, integerElement(waiters));
}
