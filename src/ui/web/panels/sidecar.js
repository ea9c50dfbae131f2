// The state of the sidecar that serves this page, its connections to the cluster, and its memory. Only a sidecar shows this panel.

import { byId, el } from '../dom.js';
import { bytesElement, durationElement, formatDuration, integerElement } from '../format.js';
import { createTable } from '../table.js';
import { updateFacts } from './facts.js';

/**
 * @typedef {{name: string, bytes: number, refusals: number}} MemoryUse
 * @typedef {{budget_bytes?: number, used_bytes: number, uses: MemoryUse[]}} Memory
 */

export function createSidecarPanel() {
  const nodes = createNodesTable();
  byId('sidecar-connections').append(nodes.element);
  const updateMemory = createMemoryView();
  return {
    update({ status }) {
      byId('sidecar').hidden = status === undefined;
      if (status === undefined) return;
      const [session] = status.sessions;
      updateFacts(byId('sidecar-facts'), [
        ['Mode', status.mode],
        ['In this mode for', durationElement(status.since_ms)],
        ['Reason', status.detail],
        ['Last contact with a quorum', ago(status.quorum_seen_ms_ago)],
        ['Name prefix', status.name_prefix],
        ['Shared prefixes', (status.shared_prefixes ?? []).join(', ')],
        ['Session', integerElement(session?.session)],
        ['Session safe for', durationElement(session?.safe_for_ms)],
        ['Claims held', integerElement(status.claims_granted)],
        ['Claims waiting', integerElement(status.claims_queued)],
        ['Requests in flight', integerElement(status.in_flight)],
        ['Uptime', durationElement(status.uptime_ms)],
      ]);
      nodes.update(status.cores);
      updateMemory(status.memory);
    },
  };
}

function ago(ms) {
  return ms === undefined ? undefined : `${formatDuration(ms)} ago`;
}

function createNodesTable() {
  return createTable('Connections to the nodes of the cluster', [
    { header: 'Address', value: (node) => node.address },
    { header: 'Connected', value: (node) => (node.connected ? 'yes' : el('strong', { class: 'bad' }, 'no')) },
    { header: 'Leader', value: (node) => (node.leader ? 'yes' : '') },
  ], (node) => node.address, 'No nodes are known.');
}

/** @returns {(memory: Memory | undefined) => void} */
function createMemoryView() {
  const uses = createTable('Uses of the memory budget', [
    { header: 'Use', value: (use) => use.name },
    { header: 'Memory', value: (use) => bytesElement(use.bytes), numeric: true },
    { header: 'Refusals', value: (use) => integerElement(use.refusals), numeric: true },
  ], (use) => use.name);
  byId('sidecar-memory').append(uses.element);
  return (memory) => {
    byId('sidecar-memory').hidden = memory === undefined;
    if (memory === undefined) return;
    updateFacts(byId('sidecar-memory-facts'), [
      ['Budget', bytesElement(memory.budget_bytes) || 'none'],
      ['In use', bytesElement(memory.used_bytes, memory.budget_bytes)],
    ]);
    uses.update(memory.uses);
  };
}
