// Recent deadlocks: the claims of each cycle, and the claim that was refused to resolve it.

import { claimNodes, traceElement } from '../claim-names.js';
import { byId, el, updateChildren } from '../dom.js';
import { idElement, integerElement } from '../format.js';
import { lockLink } from '../selected-lock.js';
import { createStatusLine } from './status-line.js';

export function createDeadlocksPanel() {
  const statusLine = createStatusLine('deadlocks');
  return {
    update({ deadlocks }) {
      statusLine.update(deadlocks);
      if (deadlocks === undefined) return;
      byId('deadlocks-empty').hidden = deadlocks.items.length > 0;
      const keyOf = ({ revision, victim }) => `${revision} ${victim}`;
      const update = () => {}; // A recorded deadlock does not change.
      updateChildren(byId('deadlock-list'), deadlocks.items, keyOf, createItem, update);
    },
  };
}

function createItem({ revision, victim, edges, truncated }) {
  const refused = edges.find(({ waiter }) => waiter.claim_id === victim)?.waiter;
  const who = refused ? claimNodes(refused) : [idElement(victim)];
  return el('li', { class: 'deadlock' },
    el('p', {}, ...who, ' was refused (revision ', integerElement(revision), '):'),
    el('ul', {}, ...edges.map((edge) => createEdge(edge, victim))),
    truncated ? el('p', { class: 'muted' }, 'The cycle has more claims than are shown.') : undefined,
  );
}

function createEdge({ lock, waiter, blocker, held }, victim) {
  const trace = waiter.trace_id ? el('small', {}, ' trace ', traceElement(waiter.trace_id)) : undefined;
  return el('li', { class: waiter.claim_id === victim && 'victim' },
    ...claimNodes(waiter), ` (${waiter.identity}) waited for `, lockLink(lock),
    held ? ', held by ' : ', in the queue behind ', ...claimNodes(blocker), ` (${blocker.identity})`, trace);
}
