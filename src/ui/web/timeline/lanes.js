// Sorts the spans of a time range into lanes, one for each holder of a lock, and finds who made others wait.

import { namedOwner, partyName, serviceName } from '../claim-names.js';
import { splitIdentity } from '../identity.js';
import { isBlocked, isStandby, markOf } from './spans.js';

/**
 * @typedef {import('./spans.js').Span} Span
 * @typedef {{from: number, to: number}} Range
 * @typedef {{key: string, name: string, identity: string, process?: string, thread?: string}} Party
 * @typedef {{caused: number, refused: number}} Blame milliseconds that others waited, and their refused tries
 * @typedef {Party & Blame & {spans: Span[]}} Lane
 * @typedef {{lock: string, lanes: Lane[], waited: number, waitingNow: number, refused: number, marks: number, hasWaits: boolean,
 *   hasStandbys: boolean, isDelegated: boolean, isLowerBound: boolean, blame: Map<Span, Blame>}} LockGroup `waitingNow` is
 *   only for a delegated lock. With `isLowerBound`, the start of a span is unknown, so there may have been more waiting.
 * @typedef {Blame & {key: string, name: string, spans: Span[], locks: string[], sidecars: number, isLowerBound: boolean}} Rank
 *   a service, and the holds with which it made others wait
 * @typedef {{span: Span, ms: number, service: string, serviceMs: number, holds: number}} Blocker a hold and its part of a
 *   wait, and the part that all holds of its service took
 */

const LANES_MAX = 12;
const QUIET_LOCKS_MAX = 1_000;

/** @param {number[]} numbers */
const sum = (numbers) => numbers.reduce((total, number) => total + number, 0);

/**
 * @param {Span} span
 * @param {Range} range
 */
export const overlap = ({ start, end }, { from, to }) => Math.min(end, to) - Math.max(start, from);

/**
 * The locks with spans in the range, the most contended first, and their number. There can be 100,000 quiet locks, without
 * a wait or a mark. Only the first of these get a group.
 * @param {Span[]} spans sorted by their start
 * @param {Range} range
 * @param {Span} [selected] its lock gets a group in any case
 * @param {Map<string, number>} [waiters] the number of claims that wait now, by lock
 * @returns {{groups: LockGroup[], total: number, hasDelegations: boolean}}
 */
export function groupByLock(spans, range, selected, waiters = new Map()) {
  const inRange = spans.filter((span) => overlap(span, range) >= 0);
  const [locks, grouped] = [new Set(), new Set()];
  for (const span of inRange) {
    locks.add(span.lock);
    if (locks.size <= QUIET_LOCKS_MAX || span === selected || isBlocked(span) || markOf(span) || waiters.get(span.lock)) grouped.add(span.lock);
  }
  const byLock = Map.groupBy(inRange.filter(({ lock }) => grouped.has(lock)), ({ lock }) => lock);
  const groups = [...byLock].map(([lock, all]) => {
    const contending = all.filter((span) => !isStandby(span));
    const blame = blameHolders(contending, range);
    const delegations = all.filter(isDelegation);
    return {
      lock,
      blame,
      lanes: lanesOf(all, blame),
      waited: sum(contending.filter(isBlocked).map((span) => overlap(span, range))),
      waitingNow: all.some((span) => span.end === Infinity && (isDelegation(span) || span.caused)) ? waiters.get(lock) ?? 0 : 0,
      refused: sum(contending.map(refusedTries)),
      marks: contending.filter(markOf).length,
      hasWaits: contending.some(isBlocked),
      hasStandbys: contending.length < all.length,
      isDelegated: delegations.length > 0,
      isLowerBound: contending.some(({ beganEarlier, start }) => beganEarlier && start > range.from),
    };
  });
  groups.sort((a, b) => b.waited - a.waited || b.waitingNow - a.waitingNow || b.refused - a.refused || b.marks - a.marks
    || Number(isQuiet(a)) - Number(isQuiet(b)) || a.lock.localeCompare(b.lock));
  return { groups, total: locks.size, hasDelegations: inRange.some(isDelegation) };
}

/** @param {Span} span */
const isDelegation = ({ kind }) => kind === 'counted';

/** @param {LockGroup} group */
export const isContended = ({ hasWaits, waitingNow }) => hasWaits || waitingNow > 0;

/** @param {LockGroup} group */
export const isQuiet = (group) => !isContended(group) && !group.hasStandbys && group.marks === 0;

/**
 * The services that made others wait, the worst first.
 * @param {LockGroup[]} groups
 * @returns {Rank[]}
 */
export function rankServices(groups) {
  const holds = groups.flatMap(({ blame }) => [...blame]).filter(([, { caused, refused }]) => caused > 0 || refused > 0)
    .map(([span, blame]) => ({ span, ...blame, ...serviceOf(span) })).sort(byBlame);
  const uncertain = new Set(groups.filter(({ isLowerBound }) => isLowerBound).map(({ lock }) => lock));
  const ranks = [...Map.groupBy(holds, ({ key }) => key)].map(([key, own]) => ({
    key,
    name: own[0].name,
    spans: own.map(({ span }) => span),
    locks: [...new Set(own.map(({ span }) => span.lock))],
    sidecars: new Set(own.map(({ span }) => span.claim.identity)).size,
    isLowerBound: own.some(({ span }) => uncertain.has(span.lock)),
    caused: sum(own.map(({ caused }) => caused)),
    refused: sum(own.map(({ refused }) => refused)),
  }));
  return ranks.filter(({ caused, refused }) => caused >= 1 || refused > 0).sort(byBlame);
}

/**
 * Two namespaces can each have a service of one name.
 * @param {Span} span
 */
function serviceOf({ kind, claim }) {
  const { pod, namespace } = splitIdentity(claim.identity);
  const name = (kind !== 'counted' && (serviceName(claim) || namedOwner(claim))) || pod;
  return { key: `${name}\n${namespace}`, name };
}

/**
 * The lanes to draw, in an order that updates do not change. Of too many, the least guilty share the last one.
 * @param {Lane[]} lanes
 */
export function shownLanes(lanes) {
  const shown = lanes.toSorted(byBlame);
  const rest = shown.length > LANES_MAX ? shown.splice(LANES_MAX - 1) : [];
  shown.sort((a, b) => a.key.localeCompare(b.key, 'en', { numeric: true }));
  if (rest.length === 0) return shown;
  return [...shown, { ...joinLanes(rest), key: '', name: `${rest.length} others`, identity: '', process: '', thread: '' }];
}

/**
 * The holds that blocked a wait, or the waits that a hold blocked; the longest overlap first.
 * @param {Span} selected
 * @param {Span[]} spans
 * @param {number} now
 */
export function counterparts(selected, spans, now) {
  const range = { from: selected.start, to: Math.min(selected.end, now) };
  return spans
    .filter((span) => span.lock === selected.lock && isBlocked(span) !== isBlocked(selected) && span.claim !== selected.claim)
    .map((span) => ({ span, ms: overlap(span, range) }))
    .filter(({ span, ms }) => ms > 0 || (ms === 0 && (span.start === span.end || selected.start === selected.end)))
    // Durations are measured elsewhere than times, and a part must not look longer than the whole.
    .map(({ span, ms }) => ({ span, ms: Math.min(ms, span.duration ?? ms, selected.duration ?? ms) }))
    .sort((a, b) => b.ms - a.ms || 0);
}

/**
 * Finds the service that held the lock for the greatest part of a wait, and its hold with the greatest overlap. On a tie,
 * the longer single overlap decides. The servers follow the same rule: see tests/component/blame_cases.json.
 * @param {Span} wait
 * @param {{span: Span, ms: number}[]} holds the result of `counterparts`
 * @param {number} now
 * @returns {Blocker | undefined}
 */
export function findBlocker(wait, holds, now) {
  const range = { from: wait.start, to: Math.min(wait.end, now) };
  const blockers = [...Map.groupBy(holds, ({ span }) => serviceOf(span).key).values()].map((own) => ({
    ...own[0],
    service: serviceOf(own[0].span).name,
    // As in `counterparts`, measured durations limit what the times say.
    serviceMs: Math.min(coveredTime(own.map(({ span }) => span), range), sum(own.map(({ ms }) => ms)), wait.duration ?? Infinity),
    holds: own.length,
  }));
  return blockers.sort((a, b) => b.serviceMs - a.serviceMs || b.ms - a.ms || 0)[0];
}

/**
 * The milliseconds of the range that at least one span covers.
 * @param {Span[]} spans
 * @param {Range} range
 */
function coveredTime(spans, { from, to }) {
  let [covered, reached] = [0, from];
  for (const span of spans.toSorted((a, b) => a.start - b.start || 0)) {
    covered += Math.max(0, overlap(span, { from: reached, to }));
    reached = Math.max(reached, span.end);
  }
  return covered;
}

/**
 * @param {Span} span
 * @param {boolean} [byProcess] whether all owners and threads of a process are one party
 * @returns {Party}
 */
export function partyOf({ kind, claim }, byProcess) {
  const { identity, app = {} } = claim;
  if (kind === 'counted') return { key: `${identity}\ncounted`, name: splitIdentity(identity).pod, identity, process: 'granted by the sidecar itself' };
  const name = (byProcess ? serviceName(claim) : partyName(claim)) || splitIdentity(identity).pod;
  const thread = byProcess || namedOwner(claim) ? undefined : app.thread;
  const process = app.pid ? `pid ${app.pid}` : undefined;
  return { key: [name, identity, process, thread].join('\n'), name, identity, process, thread };
}

/**
 * @param {Span[]} spans of one lock
 * @param {Map<Span, Blame>} blame
 * @returns {Lane[]}
 */
function lanesOf(spans, blame) {
  // Apps with an owner or a task for each request would get a lane for each claim.
  const byProcess = new Set(spans.map((span) => partyOf(span).key)).size > LANES_MAX;
  return [...Map.groupBy(spans, (span) => partyOf(span, byProcess).key).values()].map((own) => ({
    ...partyOf(own[0], byProcess),
    spans: own,
    caused: sum(own.map((span) => blame.get(span)?.caused ?? 0)),
    refused: sum(own.map((span) => blame.get(span)?.refused ?? 0)),
  }));
}

/**
 * Divides each moment of waiting, and each refused try, among the claims that held the lock then. One sweep keeps the
 * running share of a holder; a hold gets the difference between its end and its start.
 * @param {Span[]} spans of one lock
 * @param {Range} range
 */
function blameHolders(spans, { from, to }) {
  const events = spans.flatMap((span) => {
    const [start, end] = [Math.max(span.start, from), Math.min(span.end, to)];
    // All tries of a series have met the same holder.
    const tries = span.kind === 'tries' ? [{ at: (start + end) / 2, span, step: 0 }] : [];
    return [{ at: start, span, step: 1 }, ...tries, { at: end, span, step: -1 }];
  }).sort((a, b) => a.at - b.at);
  /** @type {Map<Span, Blame>} */
  const blame = new Map();
  let [holders, waiters, caused, refused, last] = [0, 0, 0, 0, from];
  for (const { at, span, step } of events) {
    if (holders > 0) {
      caused += ((at - last) * waiters) / holders;
      if (step === 0) refused += refusedTries(span) / holders;
    }
    last = at;
    if (isBlocked(span)) {
      waiters += step;
    } else {
      holders += step;
      const atStart = blame.get(span);
      const reported = step < 0 ? span.caused ?? 0 : 0;
      blame.set(span, { caused: reported + caused - (atStart?.caused ?? 0), refused: refused - (atStart?.refused ?? 0) });
    }
  }
  return blame;
}

/** @param {Span} span */
function refusedTries({ kind, count = 0 }) {
  return kind === 'tries' ? count : 0;
}

/**
 * @param {Blame} a
 * @param {Blame} b
 */
function byBlame(a, b) {
  return b.caused - a.caused || b.refused - a.refused;
}

/** @param {Lane[]} lanes */
function joinLanes(lanes) {
  return {
    ...lanes[0],
    spans: lanes.flatMap(({ spans }) => spans).sort((a, b) => a.start - b.start || 0),
    caused: sum(lanes.map(({ caused }) => caused)),
    refused: sum(lanes.map(({ refused }) => refused)),
  };
}
