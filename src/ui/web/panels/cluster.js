// The state of the cluster, its members, and who uses the table's quota. Only a node shows this panel.

import { BASE_PATH } from '../api.js';
import { byId, el } from '../dom.js';
import { bytesElement, idElement, integerElement } from '../format.js';
import { createTable } from '../table.js';
import { updateFacts } from './facts.js';

/**
 * @typedef {{identity: string, claims: number, bytes: number}} IdentityUsage
 * @typedef {{quota_bytes?: number, claim_bytes: number, history_bytes: number, ended_id_bytes: number,
 *   identities: IdentityUsage[]}} TableUsage
 */

export function createClusterPanel() {
  const nodes = createNodesTable();
  byId('cluster-nodes').append(nodes.element);
  const updateUsage = createUsageView();
  return {
    update({ cluster }) {
      byId('cluster').hidden = cluster === undefined;
      if (cluster === undefined) return;
      updateFacts(byId('cluster-facts'), [
        ['State', cluster.state],
        ['Leader', cluster.leader === undefined ? 'none' : `node ${cluster.leader}`],
        ['Raft term', integerElement(cluster.term)],
        ['Last committed entry', integerElement(cluster.committed)],
        ['Cluster ID', idElement(cluster.cluster_id)],
      ]);
      nodes.update(cluster.members);
      updateUsage(cluster.table_usage);
    },
  };
}

function createNodesTable() {
  return createTable('Nodes', [
    { header: 'Node', value: nodeLink, numeric: true },
    { header: 'Role', value: (member) => member.role },
    { header: 'Leader', value: (member) => (member.leader ? 'yes' : '') },
    { header: 'Reachable', value: (member) => (member.reachable ? 'yes' : el('strong', { class: 'bad' }, 'no')) },
    { header: 'Applied', value: (member) => integerElement(member.applied), numeric: true },
    { header: 'Lag', value: (member) => integerElement(member.lag), numeric: true },
  ], (member) => member.raft_id, 'The cluster has no nodes yet.');
}

/** @returns {(usage: TableUsage | undefined) => void} */
function createUsageView() {
  const identities = createTable('Identities that use most of the lock table', [
    { header: 'Identity', value: identityName },
    { header: 'Claims', value: (usage) => integerElement(usage.claims), numeric: true },
    { header: 'Memory', value: (usage) => bytesElement(usage.bytes), numeric: true },
  ], (usage) => usage.identity, 'The table has no live claims.');
  byId('cluster-usage').append(identities.element);
  return (usage) => {
    byId('cluster-usage').hidden = usage === undefined;
    if (usage === undefined) return;
    updateFacts(byId('cluster-usage-facts'), [
      ['Quota', bytesElement(usage.quota_bytes) || 'none'],
      ['Live claims', bytesElement(usage.claim_bytes, usage.quota_bytes)],
      ['History', bytesElement(usage.history_bytes)],
      ['Ids of ended claims', bytesElement(usage.ended_id_bytes)],
    ]);
    identities.update(usage.identities);
  };
}

/** @param {IdentityUsage} usage */
function identityName({ identity }) {
  return identity || el('em', { class: 'muted' }, 'claims from before table version 3');
}

/** Each node serves this page, but a browser behind `sidelock ui` has no certificate for it. */
function nodeLink({ node, http }) {
  if (BASE_PATH) return el('span', { title: http }, String(node));
  return el('a', { href: `${location.protocol}//${http}/ui`, title: http, rel: 'noreferrer' }, String(node));
}
