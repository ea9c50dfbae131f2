// Works out from the history how contended the locks were before the page opened. The server has only current values.

import { HistoryFeed } from './feed.js';
import { groupByLock } from './lanes.js';
import { buildSpans, isStandby } from './spans.js';

/**
 * @typedef {import('./spans.js').Span} Span
 * @typedef {{lock: string, waiters: number, wait_ms: number, refused_tries: number, holds: number}} Contention
 */

/** These three match the overviews, which continue the series. */
const STEP_MS = 1_000;
const WINDOW_MS = 60_000;
const LOCKS_MAX = 20;
const LOADS_MAX = 4;

/**
 * A snapshot for each second of the range that the history still covers, oldest first. Undefined if it cannot be read.
 * @param {import('./lanes.js').Range} range
 * @param {boolean} isSidecar
 * @param {{lock: string, wait_max_ms: number}[]} current dates the waits that are older than the loaded records
 */
export async function loadPastContention({ from, to }, isSidecar, current) {
  const feed = new HistoryFeed('', from - WINDOW_MS);
  for (let loads = 0; loads < LOADS_MAX && (!feed.isLoaded || feed.isBehind); loads += 1) await feed.load(isSidecar, to);
  const { spans } = buildSpans(feed);
  if (spans.length === 0 && feed.problems.length > 0) return undefined;
  // Without the newest records, waits that are over would seem to go on.
  if (feed.isBehind) return [];

  const first = Math.max(from, await feed.oldestTime() || from);
  const count = Math.max(0, Math.ceil((to - first) / STEP_MS));
  const times = Array.from({ length: count }, (_, index) => to - (count - index) * STEP_MS);
  const contended = groupByLock(spans, { from: feed.since, to }).groups.filter(({ waited, refused }) => waited > 0 || refused > 0);
  const series = contended.slice(0, LOCKS_MAX).map(({ lock, lanes }) => {
    const longest = current.find((item) => item.lock === lock)?.wait_max_ms ?? 0;
    const dated = lanes.flatMap((lane) => lane.spans)
      .filter((span) => !isStandby(span))
      .map((span) => (span.start === -Infinity ? { ...span, start: Math.min(first, to - longest) } : span));
    return times.map((at) => contentionAt(at, lock, dated));
  });
  return times.map((at, index) => ({ at, items: series.map((points) => points[index]) }));
}

/**
 * @param {number} at
 * @param {string} lock
 * @param {Span[]} spans of this lock
 * @returns {Contention}
 */
function contentionAt(at, lock, spans) {
  const sums = { lock, waiters: 0, wait_ms: 0, refused_tries: 0, holds: 0 };
  for (const { kind, start, end, cause, count = 0 } of spans) {
    if (start > at || end <= at - WINDOW_MS) continue;
    if (kind === 'wait') {
      if (end > at) sums.waiters += 1;
      // The server forgets a wait that ends without a grant.
      if (end > at || !cause) sums.wait_ms += Math.min(end, at) - start;
    } else if (kind === 'hold') {
      if (end <= at) sums.holds += 1;
    } else {
      const share = end > start ? (Math.min(end, at) - Math.max(start, at - WINDOW_MS)) / (end - start) : 1;
      sums[kind === 'tries' ? 'refused_tries' : 'holds'] += Math.round(count * share);
    }
  }
  return sums;
}
