// Turns history records into spans: the times for which a claim waited for a lock, or held it.

import { claimKey, isCandidate } from '../claim-names.js';
import { timeOf } from './feed.js';

/**
 * @typedef {import('./feed.js').HistoryItem} HistoryItem
 * @typedef {import('../claim-names.js').Claim} Claim
 *
 * @typedef {object} Span
 * @property {'wait' | 'tries' | 'hold' | 'counted'} kind `counted`: a sidecar made grants that history does not list
 * @property {string} lock
 * @property {Claim} claim
 * @property {number} start Unix time in milliseconds
 * @property {boolean} [beganEarlier] the true start is unknown, and `start` is the earliest time at which the span certainly existed
 * @property {number} end Infinity while it goes on
 * @property {number} [duration] as the app was told it, which counts rather than `end - start`
 * @property {number} [count] of tries, or of unlisted grants
 * @property {number} [caused] the waiting behind this hold that its sidecar has reported, and that has no spans
 * @property {string} [cause] of the end
 * @property {string} [note]
 *
 * @typedef {object} Life the records of one claim
 * @property {HistoryItem} last
 * @property {number} places in queues: two for a moment, while a sidecar replaces its request
 * @property {HistoryItem} [queued]
 * @property {HistoryItem} [granted]
 * @property {HistoryItem} [breakAsked]
 * @property {HistoryItem} [ended]
 * @property {number} [listedFrom] when the first grant was made that the sidecar has reported with the end
 */

/** Without a `queued` record, a shorter `waited_ms` may be only the time that the request took. */
const CERTAIN_WAIT_MS = 1_000;
/**
 * A slow commit dates the end of a wait too late, so the wait is moved back to its `queued` record, by at most this much.
 * A greater difference suggests that the sidecar has restarted, and has measured only the rest of the wait.
 */
const LATE_RECORD_MS_MAX = 5_000;

/** @type {Record<string, string | undefined>} */
const MARK_OF_CAUSE = {
  'lease-expired': 'expiry',
  'session-expired': 'expiry',
  'session-closed': 'expiry',
  'stream-closed': 'expiry',
  'cluster-restored': 'expiry',
  'max-hold': 'expiry',
  broken: 'break',
  deadlock: 'cycle',
};

/** @param {Span} span */
export const isBlocked = ({ kind }) => kind === 'wait' || kind === 'tries';

/** @param {Span} span */
export const isStandby = (span) => isBlocked(span) && isCandidate(span.claim);

/** @param {Span} span */
export const markOf = ({ kind, cause }) => cause && (MARK_OF_CAUSE[cause] ?? (kind === 'wait' ? 'timeout' : undefined));

/** @param {Span} span */
export const spanId = ({ kind, claim, lock }) => `${kind} ${claimKey(claim)} ${lock}`;

/**
 * `undated` is the number of spans that are left out because history has no time for them.
 * @param {import('./feed.js').HistoryFeed} feed
 */
export function buildSpans(feed) {
  const lives = feed.items('table').flatMap(groupByClaim);
  const attempts = feed.items('attempts').flat();
  const holders = new Set(feed.locks.flatMap((lock) => lock.holders.filter(({ delegated }) => !delegated).map(claimKey)));
  // The table records some of the attempts too, but the sidecar knows better.
  const attempted = new Set(attempts.map(claimKey));
  const isReported = (/** @type {Life} */ { last, ended }) => (
    ended?.event === 'left' && (ended.refused_tries ? attempts.length > 0 : attempted.has(claimKey(last))));
  const all = [...lives.filter((life) => !isReported(life)), ...attempts.map((last) => ({ last, places: 0, ended: last }))]
    .flatMap((life) => [waitOf(life, feed.completeFrom), holdOf(life, holders.has(claimKey(life.last)))]
      .flatMap((part) => (part ? life.last.locks.map(({ name }) => ({ lock: name, claim: life.last, ...part })) : [])));
  const hasLostEnd = lostEnds(feed.census);
  const dated = all.filter((span) => !Number.isNaN(span.start) && !Number.isNaN(span.end) && !hasLostEnd(span));
  for (const span of dated) {
    if (span.start === -Infinity) Object.assign(span, { start: feed.completeFrom, beganEarlier: true });
    // Also because the clocks of two leaders can differ.
    span.start = Math.min(span.start, span.end);
  }
  const recorded = new Set(lives.map(({ last }) => claimKey(last)));
  const older = feed.locks.flatMap(liveSpans).filter((span) => !recorded.has(claimKey(span.claim)) && !hasLostEnd(span))
    .map((span) => ({ ...span, start: feed.knownSince(span.claim, !isBlocked(span)), beganEarlier: true }));
  return { spans: [...older, ...dated].sort((a, b) => a.start - b.start || 0), undated: all.length - dated.length };
}

/**
 * @param {import('./feed.js').HistoryFeed['census']} census
 * @returns {(span: Span) => boolean} whether a span only seems to go on
 */
function lostEnds({ locks, before }) {
  const live = new Set(locks.flatMap(liveSpans).map(({ claim }) => claimKey(claim)));
  const isShortened = (/** @type {import('./feed.js').LockState} */ lock) => (
    lock.holders.length < lock.holder_count || lock.queue.length < lock.queue_length);
  const shortened = new Set(locks.filter(isShortened).map(({ name }) => name));
  return ({ start, end, lock, claim }) => end === Infinity && start < before && !shortened.has(lock) && !live.has(claimKey(claim));
}

/** @param {HistoryItem[]} items of one cluster, oldest first */
function groupByClaim(items) {
  /** @type {Map<string, Life>} */
  const live = new Map();
  /** @type {Map<string, number>} */
  const firstGrants = new Map();
  const ended = [];
  for (const item of items) {
    const key = claimKey(item);
    const report = `${item.log_index} ${item.identity} ${item.locks[0]?.name}`;
    const life = live.get(key) ?? { last: item, places: 0 };
    live.set(key, life);
    life.last = item;
    if (item.event === 'queued') {
      life.queued ??= item;
      life.places += 1;
    } else if (item.event === 'granted') {
      life.granted = item;
      if (!firstGrants.has(report)) firstGrants.set(report, timeOf(item));
    } else if (item.event === 'break-asked') {
      life.breakAsked = item;
    } else if (item.event === 'left' && (life.places > 1 || life.granted)) {
      life.places -= 1;
    } else if (['left', 'ended', 'deadlocked'].includes(item.event)) {
      ended.push({ ...life, ended: item, listedFrom: firstGrants.get(report) });
      live.delete(key);
    }
  }
  return [...ended, ...live.values()];
}

/**
 * @param {Life} life
 * @param {number} completeFrom the records of an earlier time may be missing
 * @returns {Omit<Span, 'lock' | 'claim'> | undefined}
 */
function waitOf({ queued, granted, ended }, completeFrom) {
  if (ended?.event === 'deadlocked') return { kind: 'wait', start: timeOf(ended), end: timeOf(ended), cause: 'deadlock' };
  const left = ended?.event === 'left' ? ended : undefined;
  const last = granted ?? left;
  const end = last ? timeOf(last) : ended ? timeOf(ended) - (ended.held_ms ?? NaN) : Infinity;
  const duration = ended?.waited_ms || granted?.waited_ms;
  const hasLostStart = duration !== undefined && duration >= CERTAIN_WAIT_MS && (!granted || end - duration <= completeFrom);
  if (!queued && !left && !granted?.waited_ms && !hasLostStart) return undefined;
  if (left?.refused_tries) return { kind: 'tries', start: end - (duration ?? 0), end, count: left.refused_tries };
  const queuedAt = queued?.time ? timeOf(queued) - (queued.waited_ms ?? 0) : -Infinity;
  const start = duration ? end - duration : queuedAt;
  const delay = left && !granted && start > queuedAt && start - queuedAt <= LATE_RECORD_MS_MAX ? start - queuedAt : 0;
  return { kind: 'wait', start: start - delay, end: end - delay, duration, cause: left?.cause };
}

/**
 * @param {Life} life
 * @param {boolean} isKnownToHold
 * @returns {Omit<Span, 'lock' | 'claim'> | undefined}
 */
function holdOf({ granted, breakAsked, ended, listedFrom }, isKnownToHold) {
  if (!granted && !breakAsked && ended?.event !== 'ended') return undefined;
  const grantedAt = granted?.time ? timeOf(granted) : undefined;
  if (!ended) {
    const kind = granted?.delegated && !isKnownToHold ? 'counted' : 'hold';
    return { kind, start: grantedAt ?? -Infinity, end: Infinity, note: breakAsked?.note };
  }
  const { cause, held_ms: duration, unlisted_grants: count } = ended;
  const end = timeOf(ended);
  const start = grantedAt ?? end - (duration ?? Infinity);
  if (count) return { kind: 'counted', start, end: listedFrom || end, count };
  // The claim that a delegation was requested for has left before it could use it.
  if (granted?.delegated && cause === 'released' && duration === undefined) return undefined;
  const kind = ended.note?.endsWith('delegated to its sidecar') ? 'counted' : 'hold';
  return { kind, start, end, duration, cause, note: cause === 'broken' ? ended.note ?? breakAsked?.note : undefined };
}

/**
 * @param {import('./feed.js').LockState} state
 * @returns {Span[]}
 */
function liveSpans({ name: lock, holders, queue }) {
  const kindOf = (/** @type {number} */ index) => (holders[index].delegated ? 'counted' : 'hold');
  return [...holders, ...queue].map((claim, index) => (
    { kind: index < holders.length ? kindOf(index) : 'wait', lock, claim, start: -Infinity, end: Infinity }));
}
