// A queue within one sidecar has no records, but that sidecar reports its length and its holder.

/**
 * @typedef {import('./spans.js').Span} Span
 * @typedef {{holder?: import('../claim-names.js').Claim, held_ms: number, waiters: number, wait_ms: number}} LocalQueue
 * @typedef {{lock: string, waiters: number, local_queue?: LocalQueue}} ContendedLock
 */

/** A shorter hold has probably ended since its report. */
const HUNG_MS = 1_000;

/**
 * The holder behind which the claims of one sidecar are stuck.
 * @param {ContendedLock} item
 */
export const hungHolder = ({ local_queue: queue }) => (queue && queue.held_ms >= HUNG_MS ? queue.holder : undefined);

/**
 * @param {ContendedLock[]} items
 * @param {number} now
 * @returns {Span[]}
 */
export function hungHolds(items, now) {
  return items.flatMap((item) => {
    const [claim, queue] = [hungHolder(item), item.local_queue];
    if (!claim || !queue) return [];
    const caused = Math.min(queue.wait_ms, queue.waiters * queue.held_ms);
    return [{ kind: 'hold', lock: item.lock, claim, start: now - queue.held_ms, end: Infinity, beganEarlier: true, caused }];
  });
}
