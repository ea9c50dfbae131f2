// Recent deadlocks, one entry for each cycle: how often it occurred, and the claims and call sites of the last time.

import { areIdsShown, nameElement, processText, traceElement } from '../claim-names.js';
import { byId, el, setText, updateChildren } from '../dom.js';
import { formatDuration, formatInteger, formatTime, idElement, integerElement, pluralize, shorten } from '../format.js';
import { identityElement } from '../identity.js';
import { timeOfOverview } from '../overview-stream.js';
import { lockLink } from '../selected-lock.js';
import { createTable } from '../table.js';
import { setTabNote } from '../views.js';
import { createStatusLine } from './status-line.js';

/**
 * @typedef {import('../claim-names.js').Claim} Claim
 * @typedef {{lock: string, waiter: Claim, blocker: Claim, held: boolean}} Edge
 * @typedef {{revision: number, victim: string, edges: Edge[], truncated?: boolean, time?: string, count?: number}} Deadlock
 */

/** Further cycles take one line each until they are opened. */
const OPEN_CYCLES_MAX = 2;
/** For so long, the tab counts a cycle. */
const NOTED_FOR_MS = 900_000;

export function createDeadlocksPanel() {
  const statusLine = createStatusLine('deadlocks');
  const list = byId('deadlock-list');
  return {
    update(overview) {
      const { deadlocks } = overview;
      statusLine.update(deadlocks);
      if (deadlocks === undefined) return;
      byId('deadlocks-empty').hidden = deadlocks.items.length > 0;
      const recent = deadlocks.items.filter(({ time }) => timeOfOverview(overview) - Date.parse(time) < NOTED_FOR_MS);
      setTabNote('deadlocks', recent.length > 0 ? `${recent.length} recent` : '');
      let opened = list.querySelectorAll('[open]').length;
      const create = () => createItem(opened++ < OPEN_CYCLES_MAX);
      updateChildren(list, deadlocks.items, cycleKey, create, (item, deadlock) => updateItem(item, deadlock, timeOfOverview(overview)));
    },
  };
}

/**
 * Stays the same when the cycle occurs again with other ids, so that its entry stays open.
 * @param {Deadlock} deadlock
 */
function cycleKey({ edges }) {
  const withoutIds = (lock) => lock.replace(/[^/]*$/, (last) => last.replace(/[a-z\d]+/gi, (word) => (/\d|^[a-f]{4,}$/i.test(word) ? '#' : word)));
  return edges.map(({ lock, waiter, blocker }) => [withoutIds(lock), waiter.app?.call_site, blocker.app?.call_site].join(' ')).sort().join('\n');
}

/** @param {boolean} open */
function createItem(open) {
  const summary = el('summary', {}, el('data', { class: 'count' }), ' ', el('code'), ' ', el('time', { class: 'muted' }));
  return el('li', { class: 'deadlock' }, el('details', { open }, summary, el('div')));
}

/**
 * @param {HTMLElement} item
 * @param {Deadlock} deadlock
 * @param {number} now
 */
function updateItem(item, { revision, victim, edges, truncated, time, count = 1 }, now) {
  const [summary, body] = item.firstChild.children;
  const [times, cycle, last] = summary.children;
  times.value = count;
  times.title = pluralize(count, 'time');
  setText(times, `${formatInteger(count)}×`);
  last.dateTime = time ?? '';
  setText(last, time ? `last ${formatTime(time).slice(0, -4)} UTC, ${formatDuration(Math.max(0, now - Date.parse(time)))} ago` : '');

  const shown = `${revision} ${victim} ${areIdsShown()}`;
  if (body.dataset.shown === shown) return; // A recorded deadlock does not change.
  body.dataset.shown = shown;
  const locks = edges.map(({ lock }) => el('bdi', {}, shorten(lock, 40)));
  cycle.replaceChildren(...locks.flatMap((lock) => [lock, ' → ']), truncated || locks.length === 0 ? '…' : locks[0].cloneNode(true));
  const table = createEdgeTable(victim);
  table.update(edges);
  const refused = edges.find(({ waiter }) => waiter.claim_id === victim)?.waiter;
  body.replaceChildren(table.element, el('p', { class: 'victim muted' },
    refused ? nameElement(refused) : idElement(victim), ' was refused at revision ', integerElement(revision), '.',
    truncated ? ' The cycle has more claims than are shown.' : undefined));
}

/** @param {string} victim */
function createEdgeTable(victim) {
  return createTable('The waits of the cycle', [
    { header: 'Waiter', value: ({ waiter }) => partyElement(waiter, waiter.claim_id === victim ? el('small', { class: 'bad' }, ' refused') : undefined) },
    { header: 'Call site', value: ({ waiter }) => callSiteElement(waiter) },
    { header: 'Waited for', value: ({ lock }) => lockLink(lock) },
    { header: 'Blocked by', value: ({ blocker, held }) => partyElement(blocker, held ? undefined : el('small', {}, ' earlier in the queue')) },
    { header: 'Call site', value: ({ blocker }) => callSiteElement(blocker) },
    { header: 'Trace', value: ({ waiter }) => traceElement(waiter.trace_id) },
  ], ({ lock }) => lock);
}

/**
 * @param {Claim} claim
 * @param {Node | undefined} remark
 */
function partyElement(claim, remark) {
  return el('div', {}, nameElement(claim), remark, el('div', { class: 'muted' }, identityElement(claim.identity)));
}

/** @param {Claim} claim */
function callSiteElement(claim) {
  return claim.app?.call_site ? el('code', { title: processText(claim) }, claim.app.call_site) : '';
}
