// Tells the standbys of an election from claims that are kept from their work. For the server, an election is a plain lock.
//
// A lock named `leader/…` is always an election. Another lock is one while its exclusive holder publishes a value, as each
// campaign does. Apps can use values for other things, and real contention must not disappear. So such a lock must also
// change hands rarely, and only replicas of its holder count as standbys.

import { get } from './api.js';
import { isRedisClaim, namedOwner, serviceName } from './claim-names.js';

/**
 * @typedef {import('./claim-names.js').Claim} Claim
 * @typedef {{name: string, mode?: string, holders: (Claim & {value?: string})[], queue: Claim[]}} Lock
 * @typedef {{leader: Claim, hasOtherWaiters: boolean}} Election
 */

/** A node shows the team's name prefix before it. */
const ELECTION_NAME = /(^|\/)leader\//;
const HOLDS_PER_MINUTE_MAX = 5;
const READS_PER_UPDATE_MAX = 10;
const READ_INTERVAL_MS = 10_000;

/** @type {Map<string, {dueAt: number, election?: Election}>} */
let candidates = new Map();
let isReading = false;

/**
 * @param {string} lock
 * @param {Claim} waiter
 */
export function standsBy(lock, waiter) {
  const leader = candidates.get(lock)?.election?.leader;
  return ELECTION_NAME.test(lock) || (leader !== undefined && areReplicas(leader, waiter));
}

/**
 * Replicas run the same code, so both name an owner or neither does. Their call sites can differ during a rollout.
 * @param {Claim} one
 * @param {Claim} other
 */
function areReplicas(one, other) {
  return serviceName(one) === serviceName(other) && Boolean(namedOwner(one)) === Boolean(namedOwner(other));
}

/** @param {string} lock */
export function hasOnlyStandbys(lock) {
  return ELECTION_NAME.test(lock) || candidates.get(lock)?.election?.hasOtherWaiters === false;
}

/**
 * Reads the holders of the locks that claims wait for. Resolves to whether that has changed an election.
 * @param {{contention?: {items: {lock: string, holds: number}[]}, waits?: {edges: {lock: string}[]}}} overview
 */
export async function updateElections({ contention, waits }) {
  if (isReading || !waits) return false;
  const contended = contention?.items ?? [];
  const busy = new Set(contended.filter(({ holds }) => holds > HOLDS_PER_MINUTE_MAX).map(({ lock }) => lock));
  // After a failover, nobody may wait any more, but the timeline still shows how long the new leader stood by.
  const known = () => [...candidates].filter(([, { election }]) => election).map(([lock, { election }]) => ({ lock, election }));
  const before = known();
  const names = [...before, ...contended, ...waits.edges].map(({ lock }) => lock).filter((lock) => !busy.has(lock) && !ELECTION_NAME.test(lock));
  const now = performance.now();
  candidates = new Map(names.map((lock) => [lock, candidates.get(lock) ?? { dueAt: now }]));
  const due = [...candidates].filter(([, { dueAt }]) => dueAt <= now).sort(([, a], [, b]) => a.dueAt - b.dueAt);
  isReading = true;
  for (const [lock, candidate] of due.slice(0, READS_PER_UPDATE_MAX)) {
    candidate.dueAt = now + READ_INTERVAL_MS;
    candidate.election = await readElection(lock).catch(() => candidate.election);
  }
  isReading = false;
  return JSON.stringify(known()) !== JSON.stringify(before);
}

/**
 * A cached list recalls no delegation.
 * @param {string} name
 * @returns {Promise<Election | undefined>}
 */
async function readElection(name) {
  /** @type {{items: Lock[]}} */
  const { items: [lock] } = await get(`/v1/locks?limit=1&consistency=cached&prefix=${encodeURIComponent(name)}`);
  if (lock?.name !== name || lock.mode !== 'exclusive') return undefined;
  const [holder] = lock.holders;
  // Every Redis key has a value.
  if (holder.value === undefined || !serviceName(holder) || isRedisClaim(holder)) return undefined;
  return { leader: holder, hasOtherWaiters: lock.queue.some((waiter) => !areReplicas(holder, waiter)) };
}
