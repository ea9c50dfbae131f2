// Loads the history of a prefix from all clusters, and then only what is new.

import { get, getCached } from '../api.js';

/**
 * @typedef {import('../claim-names.js').Claim} Claim
 * @typedef {Claim & {
 *   revision: number, log_index: number, time?: string, event: string, cause?: string, note?: string,
 *   locks: {name: string, mode: string, token?: number}[], waited_ms?: number, held_ms?: number,
 *   delegated?: boolean, unlisted_grants?: number, refused_tries?: number,
 * }} HistoryItem
 * @typedef {{name: string, holders: (Claim & {delegated?: boolean})[], holder_count: number, queue: Claim[], queue_length: number}} LockState
 * @typedef {{source: string, after: number, items: Map<string | number, HistoryItem>}} Log
 */

/** Of each log. Older records are dropped. */
export const RECORDS_MAX = 50_000;
/** Of each log in one load. A busy cluster writes records faster than a page can read them. */
const PAGES_MAX = 12;
const CENSUS_INTERVAL_MS = 10_000;

export class HistoryFeed {
  /** @type {Map<string, Log>} */
  #logs = new Map();
  #aborter = new AbortController();
  #listedAt = -Infinity;
  /** @type {string[]} */
  #otherClusters = [];
  /**
   * The locks in use, for claims that are older than the loaded records.
   * @type {LockState[]}
   */
  locks = [];
  /**
   * Why records are missing.
   * @type {string[]}
   */
  problems = [];
  /**
   * All locks in use. A claim that was older than `before` and is not among them has ended, even if the history has
   * dropped that record before the page could read it.
   * @type {{locks: LockState[], before: number}}
   */
  census = { locks: [], before: -Infinity };
  /** The time up to which all clusters' records of claims are loaded. Infinity if the feed has caught up with them. */
  lagsAt = Infinity;
  isBehind = false;
  isLoaded = false;
  isLoading = false;
  isTruncated = false;

  /**
   * @param {string} prefix
   * @param {number} since Unix time in milliseconds
   */
  constructor(prefix, since) {
    this.prefix = prefix;
    this.since = since;
  }

  /**
   * The records of each cluster, oldest first.
   * @param {'table' | 'attempts'} source
   */
  items(source) {
    return [...this.#logs.values()].filter((log) => log.source === source).map((log) => [...log.items.values()]);
  }

  close() {
    this.#aborter.abort();
  }

  /**
   * @param {boolean} isSidecar a node has only the history of its own cluster
   * @param {number} now
   */
  async load(isSidecar, now) {
    this.isLoading = true;
    this.isBehind = false;
    this.lagsAt = Infinity;
    await this.#loadLocks(now);
    const loadCluster = async (/** @type {string} */ cluster) => {
      try {
        for (const source of ['table', 'attempts']) await this.#loadLog(cluster, source, now);
        return [];
      } catch (error) {
        return [`${cluster && `Cluster ${cluster}: `}${error instanceof Error ? error.message : error}.`];
      }
    };
    const own = await loadCluster('');
    const others = await Promise.all(this.#otherClusters.map(async (name) => (
      isSidecar ? loadCluster(name) : [`Not shown: the locks of cluster ${name}.`])));
    this.problems = [own, ...others].flat();
    this.isLoading = false;
    this.isLoaded = true;
  }

  /** @param {number} now */
  async #loadLocks(now) {
    if (this.prefix === '' && now < this.#listedAt + CENSUS_INTERVAL_MS) return;
    this.#listedAt = now;
    const path = `/v1/locks?limit=1000&prefix=${encodeURIComponent(this.prefix)}`;
    // The history reports an outage too, and needs the right to only some of the locks.
    const list = await getCached(path, this.#aborter.signal).catch(() => undefined);
    if (!list) return;
    this.locks = list.items;
    if (!list.next_cursor && !list.missing_clusters) this.census = { locks: list.items, before: now - CENSUS_INTERVAL_MS };
  }

  /**
   * @param {string} cluster
   * @param {string} source
   * @param {number} now
   */
  async #loadLog(cluster, source, now) {
    const key = `${source} ${cluster}`;
    // No record has the revision 1, and a read from 0 would take delegations back.
    const log = this.#logs.get(key) ?? { source, after: 1, items: new Map() };
    this.#logs.set(key, log);
    const query = `source=${source}&limit=1000&prefix=${encodeURIComponent(this.prefix)}`
      + `&since_ms=${Math.max(1, Math.round(now - this.since))}${cluster && `&cluster=${encodeURIComponent(cluster)}`}`;
    for (let pages = 1; pages <= PAGES_MAX; pages += 1) {
      /** @type {{items: HistoryItem[], next_cursor?: string, missing_clusters?: string[]}} */
      const page = await get(`/v1/history?${query}&after_revision=${log.after}`, this.#aborter.signal);
      if (cluster === '') this.#otherClusters = page.missing_clusters ?? [];
      // A series of tries is reported again as it grows.
      for (const item of page.items) log.items.set(source === 'attempts' && item.refused_tries ? item.claim_id : item.revision, item);
      log.after = Number(page.next_cursor ?? page.items.at(-1)?.revision ?? log.after);
      if (log.items.size > RECORDS_MAX) {
        log.items = new Map([...log.items].slice(-RECORDS_MAX * 0.8));
        this.isTruncated = true;
      }
      if (page.next_cursor === undefined) return;
    }
    this.isBehind = true;
    const newest = source === 'table' ? Date.parse([...log.items.values()].at(-1)?.time ?? '') : NaN;
    if (newest < this.lagsAt) this.lagsAt = newest;
  }
}
