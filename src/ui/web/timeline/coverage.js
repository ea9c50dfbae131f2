// Words for what the timeline knows about waits. It says that nobody waited only if its records would show every wait.

import { formatDuration, formatInteger, formatTime, triesText } from '../format.js';

/**
 * @typedef {import('./lanes.js').LockGroup} LockGroup
 * @typedef {object} Coverage of the requested time range
 * @property {number} [incompleteBefore] older records may have been dropped
 * @property {number} [unconfirmedAfter] the server has had no quorum since then
 * @property {boolean} isComplete false for these reasons, and while some records are not loaded
 */

/** @param {number} time */
const clockTime = (time) => `${formatTime(time).slice(0, -4)} UTC`;

/**
 * @param {number} ms
 * @param {boolean} [isLowerBound]
 */
export const durationText = (ms, isLowerBound) => `${isLowerBound ? 'at least ' : ''}${formatDuration(ms)}`;

/**
 * @param {LockGroup} group
 * @param {Coverage} coverage
 */
export function describeGroup({ waited, isLowerBound, waitingNow, refused, hasWaits, hasStandbys, isDelegated }, { isComplete }) {
  const facts = [
    waited >= 1 && `${durationText(waited, isLowerBound)} of waiting`,
    waitingNow > 0 && `${formatInteger(waitingNow)} waiting now`,
    refused > 0 && triesText(refused),
  ].filter(Boolean);
  if (facts.length > 0) return facts.join(', ');
  if (hasStandbys) return 'election';
  if (isDelegated) return 'delegated: waits within its sidecar may be missing';
  if (hasWaits) return 'no waiting time recorded';
  return isComplete ? 'nobody waited' : 'no wait recorded';
}

/**
 * Stands in for an empty ranking.
 * @param {{groups: LockGroup[], hasDelegations: boolean}} locks
 * @param {Coverage} coverage
 */
export function describeNoBlame({ groups, hasDelegations }, { isComplete }) {
  if (groups.some(({ waitingNow }) => waitingNow > 0)) return 'Claims wait within a sidecar, which has not reported its holders yet.';
  if (groups.some(({ hasWaits }) => hasWaits)) return 'The records show no holder during these waits.';
  if (hasDelegations) return 'No wait is recorded. Waits for a delegated lock, within its sidecar, may be missing.';
  return isComplete ? 'Nobody.' : 'No wait is recorded, but the records of this time may be incomplete.';
}

/**
 * Explains the shaded parts of the lanes.
 * @param {Coverage} coverage
 */
export function describeGaps({ incompleteBefore, unconfirmedAfter }) {
  const since = unconfirmedAfter !== undefined && Number.isFinite(unconfirmedAfter) ? ` since ${clockTime(unconfirmedAfter)}` : '';
  return [
    incompleteBefore !== undefined && `Records before ${clockTime(incompleteBefore)} may be incomplete.`,
    unconfirmedAfter !== undefined && `No quorum has confirmed the records${since}, so holds and waits may have ended.`,
  ].filter(Boolean).join(' ');
}
