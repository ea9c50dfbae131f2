// Detects that the server of this page has no quorum, and describes what still works.

import { isKnownAge } from './overview-stream.js';

/**
 * @typedef {{mode: string, detail?: string, quorum_seen_ms_ago?: number, clusters?: {name: string, mode: string}[]}} Mode
 * @typedef {{node?: number, state?: string, leader?: number}} Cluster
 * @typedef {{unix_ms: number, mode?: Mode, cluster?: Cluster, waits?: {age_ms: number}}} Overview
 * @typedef {object} Outage
 * @property {string} title
 * @property {string} effects
 * @property {number} since Unix time in milliseconds of the last known quorum; -Infinity if the server knows of none
 */

const READ_ONLY = 'New claims get 503. Holders may work until their safe deadline, and can still renew and release session claims. '
  + 'Reads show the last known state.';
const JEOPARDY = 'The cluster may have given its locks to others, so apps must stop all work under them. '
  + 'Only a durable claim is still safe, until its own deadline. Reads show the last known state.';
const NO_LEADER = 'Sidecars refuse new claims while no quorum of nodes has a leader. Holders may work until their safe deadline, '
  + 'and no lock gets a second holder. Reads show the last known state.';

/**
 * @param {Overview} overview
 * @returns {Outage | undefined}
 */
export function outageOf({ unix_ms: now, mode, cluster, waits }) {
  const age = mode?.quorum_seen_ms_ago ?? waits?.age_ms;
  const since = age !== undefined && isKnownAge(age) ? now - age : -Infinity;
  if (mode?.mode === 'read-only') return { ...describeMode(mode, 'read-only', READ_ONLY), since };
  if (mode?.mode === 'jeopardy') return { ...describeMode(mode, 'in jeopardy', JEOPARDY), since };
  if (cluster?.state !== 'formed' || cluster.leader !== undefined) return undefined;
  return { title: 'This node knows no leader.', effects: NO_LEADER, since };
}

/**
 * @param {Mode} mode
 * @param {string} state
 * @param {string} effects
 */
function describeMode({ detail, clusters = [] }, state, effects) {
  const affected = clusters.filter(({ mode }) => mode !== 'normal').map(({ name }) => name);
  const scope = affected.length > 0 ? ` for the locks of cluster ${affected.join(', ')}` : '';
  return { title: `This sidecar is ${state}${scope}.`, effects: detail ? `${effects} Cause: ${detail}.` : effects };
}
