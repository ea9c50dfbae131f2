// Reads the newest records of one lock, and says what is missing from them.

import { getCached, lockPath } from './api.js';

/**
 * @typedef {import('./timeline/feed.js').HistoryItem} HistoryItem
 * @typedef {{items: HistoryItem[], next_cursor?: string, dropped_up_to?: number, missing_clusters?: string[]}} Page
 */

const RECORDS_MAX = 50;

/**
 * A node limits its work for one request, so even an empty page can be followed by records.
 * @param {string} lock
 * @param {AbortSignal} signal
 * @returns {Promise<{records: HistoryItem[], remark: string, requests: number}>}
 */
export async function readLockHistory(lock, signal) {
  /** @type {HistoryItem[]} */
  const records = [];
  let cursor = '';
  for (let requests = 1; ; requests += 1) {
    /** @type {Page} */
    const page = await getCached(`${lockPath(lock)}/history?limit=${RECORDS_MAX - records.length}${cursor}`, signal);
    records.push(...page.items);
    if (!page.next_cursor || records.length >= RECORDS_MAX) return { records, remark: remarkOn(page, records.length), requests };
    cursor = `&cursor=${encodeURIComponent(page.next_cursor)}`;
  }
}

/**
 * @param {Page} last
 * @param {number} count of the records on all pages
 */
function remarkOn(last, count) {
  if (last.next_cursor) return `These are the newest ${count} records. The command “sidelock history” also lists older ones.`;
  if (last.missing_clusters) return `Not shown: the records of cluster ${last.missing_clusters.join(', ')}.`;
  if (last.dropped_up_to) return 'The history was full, so older records of this lock may have been dropped.';
  return count === 0 ? 'No history is recorded for this lock.' : '';
}
