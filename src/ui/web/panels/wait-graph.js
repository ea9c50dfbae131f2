// The wait-for graph: which owner waits for which lock, and which owner holds it.

import { claimKey, claimName, isCandidate, nameElement, partyName, processText } from '../claim-names.js';
import { byId, el, setText, updateChildren } from '../dom.js';
import { formatInteger, pluralize, shorten } from '../format.js';
import { drawGraph } from '../graph.js';
import { identityElement, splitIdentity } from '../identity.js';
import { lockHref, lockLink, showLockList } from '../selected-lock.js';
import { createTable } from '../table.js';
import { hungHolder } from '../timeline/local-queues.js';
import { createStatusLine } from './status-line.js';

const DRAWN_NODES_MAX = 80;

export function createWaitGraphPanel() {
  const statusLine = createStatusLine('wait-graph');
  const table = createEdgeTable();
  byId('wait-graph-table').append(table.element);
  return {
    update({ waits, contention }) {
      const { blocked = [], standbys = [] } = Object.groupBy(waits?.edges ?? [], ({ waiter }) => (isCandidate(waiter) ? 'standbys' : 'blocked'));
      const { nodes, edges, complete } = buildGraph(blocked);
      statusLine.update(waits, hintFor(waits, complete));
      if (waits === undefined) return;
      const unlisted = locksWithUnlistedWaiters(waits, contention);
      showWaiterCounts(byId('wait-graph-unlisted'), unlisted);
      byId('wait-graph-empty').hidden = blocked.length + unlisted.length > 0;
      byId('wait-graph-content').hidden = blocked.length === 0;
      showLockList(byId('wait-graph-elections'), standbys);
      drawGraph(byId('wait-graph-svg'), nodes, edges, { mayStack: true });
      table.update(blocked);
      setText(byId('wait-graph-count'), pluralize(blocked.length, 'edge'));
    },
  };
}

function hintFor(waits, complete) {
  if (waits?.truncated) return 'There are too many waiting claims to show all of them.';
  return complete ? '' : 'The graph is incomplete. The table shows all edges.';
}

/** A queue within one sidecar has no edges, but the sidecar reports its length. */
function locksWithUnlistedWaiters({ edges }, contention) {
  const listed = new Set(edges.map(({ lock }) => lock));
  return (contention?.items ?? []).filter(({ lock, waiters }) => waiters > 0 && !listed.has(lock));
}

function showWaiterCounts(paragraph, items) {
  paragraph.hidden = items.length === 0;
  updateChildren(paragraph.querySelector('span'), items, ({ lock }) => lock, ({ lock }) => el('span', {}, lockLink(lock), el('span')),
    (node, item) => {
      const holder = hungHolder(item);
      setText(node.lastChild, ` (${formatInteger(item.waiters)} waiting${holder ? `, held by ${claimName(holder)}` : ''}) `);
    });
}

/**
 * `waits` is a list of {lock, waiter, blocker, held}. The blocker holds the lock, or it is directly ahead of the waiter
 * in the queue. The graph leaves out waits for which it has no room.
 */
function buildGraph(waits) {
  const nodes = new Map();
  const edges = new Map();
  let complete = true;
  const addEdge = ({ id: from }, { id: to }, kind, tooltip) => {
    // Claims in the queue of a lock belong in one column. An edge between them must not separate them.
    edges.set(`${kind}\n${from}\n${to}`, { from, to, kind, tooltip, ignoreForLayout: kind === 'behind' });
  };
  for (const { lock, waiter, blocker, held } of waits) {
    const lockNode = createLockNode(lock);
    const [waiterNode, blockerNode] = [waiter, blocker].map(createOwnerNode);
    const newNodes = [lockNode, waiterNode, blockerNode].filter(({ id }) => !nodes.has(id));
    if (nodes.size + newNodes.length > DRAWN_NODES_MAX) {
      complete = false;
      continue;
    }
    for (const node of newNodes) nodes.set(node.id, node);
    addEdge(waiterNode, lockNode, 'waits-for', `${claimName(waiter)} waits for ${lock}`);
    if (held) addEdge(lockNode, blockerNode, 'held-by', `${lock} is held by ${claimName(blocker)}`);
    else if (waiterNode.id !== blockerNode.id) {
      addEdge(waiterNode, blockerNode, 'behind', `${claimName(blocker)} is ahead of ${claimName(waiter)} for ${lock}`);
    }
  }
  return { nodes: [...nodes.values()], edges: [...edges.values()], complete };
}

function createLockNode(name) {
  return { id: `lock ${name}`, kind: 'lock', label: name, tooltip: `lock ${name}`, href: lockHref(name) };
}

/**
 * As in deadlock detection, the claims of one owner in one sidecar are one node, which links the waits of a chain. A claim
 * without an owner has its id as the owner.
 */
function createOwnerNode(claim) {
  const { claim_id: claimId, owner, identity } = claim;
  return {
    id: `owner ${identity} ${owner}`,
    kind: 'claim',
    label: shorten(claimName(claim), 24),
    subLabel: shorten(splitIdentity(identity).pod, 20),
    tooltip: [partyName(claim), processText(claim), `claim ${claimId} on ${identity}`].filter(Boolean).join(', '),
  };
}

function createEdgeTable() {
  const keyOf = ({ lock, waiter, blocker, held }) => [lock, claimKey(waiter), claimKey(blocker), held].join('\n');
  return createTable('Waiting claims', [
    { header: 'Waiting claim', value: ({ waiter }) => nameElement(waiter) },
    { header: 'Sidecar', value: ({ waiter }) => identityElement(waiter.identity) },
    { header: 'Lock', value: ({ lock }) => lockLink(lock) },
    { header: 'Blocked by', value: ({ blocker }) => nameElement(blocker) },
    { header: 'Sidecar', value: ({ blocker }) => identityElement(blocker.identity) },
    { header: 'Because it', value: ({ held }) => (held ? 'holds the lock' : 'is earlier in the queue') },
  ], keyOf);
}
