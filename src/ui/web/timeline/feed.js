// Loads the history of a prefix from all clusters, and then only what is new.

import { get, getCached } from '../api.js';
import { claimKey } from '../claim-names.js';

/**
 * @typedef {import('../claim-names.js').Claim} Claim
 * @typedef {Claim & {
 *   revision: number, log_index: number, time?: string, event: string, cause?: string, note?: string,
 *   locks: {name: string, mode: string, token?: number}[], waited_ms?: number, held_ms?: number,
 *   delegated?: boolean, unlisted_grants?: number, refused_tries?: number,
 * }} HistoryItem
 * @typedef {{name: string, holders: (Claim & {delegated?: boolean})[], holder_count: number, queue: Claim[], queue_length: number}} LockState
 * @typedef {{items: HistoryItem[], next_cursor?: string, dropped_up_to?: number, missing_clusters?: string[]}} Page
 * @typedef {{source: string, after: number, readAt: number, items: Map<string | number, HistoryItem>}} Log `readAt` is when
 *   the feed last caught up with it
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
   * When each claim in `locks` first appeared there in its present state.
   * @type {Map<string, number>}
   */
  #firstListed = new Map();
  #isCaughtUp = false;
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
    /** The feed has all records from this time on. Of older claims, it may have only the end, or nothing. */
    this.completeFrom = since;
  }

  /**
   * The records of each cluster, oldest first.
   * @param {'table' | 'attempts'} source
   */
  items(source) {
    return [...this.#logs.values()].filter((log) => log.source === source).map((log) => [...log.items.values()]);
  }

  /**
   * A time at which a claim in `locks` that has no record already held its lock, or waited for it.
   * @param {Claim} claim
   * @param {boolean} holds
   */
  knownSince(claim, holds) {
    const listed = this.#firstListed.get(listingKey(claim, holds)) ?? this.#listedAt;
    return this.#isCaughtUp ? Math.min(listed, this.completeFrom) : listed;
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
    let hasFailed = false;
    const loadCluster = async (/** @type {string} */ cluster) => {
      try {
        for (const source of ['table', 'attempts']) await this.#loadLog(cluster, source, now);
        return [];
      } catch (error) {
        hasFailed = true;
        return [`${cluster && `Cluster ${cluster}: `}${error instanceof Error ? error.message : error}.`];
      }
    };
    const own = await loadCluster('');
    const others = await Promise.all(this.#otherClusters.map(async (name) => (
      isSidecar ? loadCluster(name) : [`Not shown: the locks of cluster ${name}.`])));
    this.problems = [own, ...others].flat();
    this.#isCaughtUp = !hasFailed && !this.isBehind;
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
    const keys = this.locks.flatMap(({ holders, queue }) => (
      [...holders.map((claim) => listingKey(claim, true)), ...queue.map((claim) => listingKey(claim, false))]));
    this.#firstListed = new Map(keys.map((key) => [key, this.#firstListed.get(key) ?? now]));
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
    const log = this.#logs.get(key) ?? { source, after: 1, readAt: -Infinity, items: new Map() };
    this.#logs.set(key, log);
    const query = `source=${source}&limit=1000&prefix=${encodeURIComponent(this.prefix)}`
      + `&since_ms=${Math.max(1, Math.round(now - this.since))}${clusterParameter(cluster)}`;
    for (let pages = 1; pages <= PAGES_MAX; pages += 1) {
      /** @type {Page} */
      const page = await get(`/v1/history?${query}&after_revision=${log.after}`, this.#aborter.signal);
      if (cluster === '') this.#otherClusters = page.missing_clusters ?? [];
      if (page.dropped_up_to) await this.#noteGap(log, cluster, page.dropped_up_to, now);
      // A series of tries is reported again as it grows.
      for (const item of page.items) log.items.set(source === 'attempts' && item.refused_tries ? item.claim_id : item.revision, item);
      log.after = Number(page.next_cursor ?? page.items.at(-1)?.revision ?? log.after);
      if (log.items.size > RECORDS_MAX) {
        log.items = new Map([...log.items].slice(-RECORDS_MAX * 0.8));
        this.isTruncated = true;
        this.completeFrom = Math.max(this.completeFrom, timeOf(log.items.values().next().value) || now);
      }
      if (page.next_cursor === undefined) {
        log.readAt = now;
        return;
      }
    }
    this.isBehind = true;
    const newest = source === 'table' ? timeOf([...log.items.values()].at(-1)) : NaN;
    if (newest < this.lagsAt) this.lagsAt = newest;
  }

  /**
   * Finds the time of a gap from the record after it. That record is of any lock, because the prefix may have none for hours.
   * @param {Log} log
   * @param {string} cluster
   * @param {number} revision of the newest dropped record
   * @param {number} now
   */
  async #noteGap(log, cluster, revision, now) {
    /** @type {Page} */
    const { items } = await get(`/v1/history?limit=1&after_revision=${revision}${clusterParameter(cluster)}`, this.#aborter.signal);
    const time = timeOf(items[0]) || now;
    // The cursor stays at the prefix's last record, so the server also reports drops of what the feed has already searched.
    if (time > log.readAt) this.completeFrom = Math.max(this.completeFrom, time);
  }
}

/**
 * NaN if it is unknown.
 * @param {HistoryItem | undefined} item
 */
export const timeOf = (item) => Date.parse(item?.time ?? '');

/** @param {string} cluster empty for the server's own */
const clusterParameter = (cluster) => cluster && `&cluster=${encodeURIComponent(cluster)}`;

/**
 * @param {Claim} claim
 * @param {boolean} holds
 */
const listingKey = (claim, holds) => `${holds} ${claimKey(claim)}`;
