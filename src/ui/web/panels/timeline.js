// The timeline: who held a lock or the locks of a prefix, who waited, and who made others wait.

import { setText } from '../dom.js';
import { formatDuration, formatInteger, formatTime, pluralize } from '../format.js';
import { fromInert, inert } from '../inert-text.js';
import { outageOf } from '../outage.js';
import { timeOfOverview } from '../overview-stream.js';
import { drawAxis, drawGroups } from '../timeline/chart.js';
import { describeGaps, describeNoBlame } from '../timeline/coverage.js';
import { createDetails, describeSpan } from '../timeline/details.js';
import { HistoryFeed, RECORDS_MAX } from '../timeline/feed.js';
import { followPointer } from '../timeline/gestures.js';
import { counterparts, groupByLock, isContended, isQuiet, overlap, rankServices } from '../timeline/lanes.js';
import { hungHolds } from '../timeline/local-queues.js';
import { drawRanking } from '../timeline/ranking.js';
import { buildSpans, isBlocked, spanId } from '../timeline/spans.js';
import { changeUrlState, readUrlState } from '../url-state.js';
import { isInCurrentView } from '../views.js';

/**
 * @typedef {import('../timeline/spans.js').Span} Span
 * @typedef {import('../timeline/lanes.js').Range} Range
 * @typedef {import('../timeline/coverage.js').Coverage} Coverage
 * @typedef {object} Overview
 * @property {number} unix_ms
 * @property {import('../outage.js').Mode} [mode] only at a sidecar
 * @property {import('../outage.js').Cluster} [cluster]
 * @property {{items: import('../timeline/local-queues.js').ContendedLock[]}} [contention]
 * @property {{current: {revision: number, time?: string}}} [replay]
 */

const MINUTES_OF_PERIOD = new Map([['1m', 1], ['5m', 5], ['15m', 15], ['1h', 60], ['24h', 1_440]]);
const LOCKS_MAX = 12;
const RANGE_MIN_MS = 10;
const RANGE_MAX_MS = 30 * 86_400_000;
/** Records are loaded from this long before the range, for the claims that reach into it. */
const MARGIN_MS = 300_000;
/** A large history is drawn less often than every second, so that the page keeps responding. */
const PAUSE_PER_DRAWING_TIME = 10;
const PAUSE_MAX_MS = 5_000;

/** @param {string} name */
const part = (name) => /** @type {HTMLInputElement} */ (document.getElementById(`timeline-${name}`));

export class TimelinePanel {
  /** @type {Overview | undefined} */
  #overview;
  /** @type {HistoryFeed | undefined} */
  #feed;
  /** @type {{spans: Span[], undated: number}} */
  #history = { spans: [], undated: 0 };
  /** @type {import('../timeline/lanes.js').LockGroup[]} */
  #groups = [];
  /** @type {Span | undefined} */
  #selected;
  #range = { from: 0, to: 1 };
  /** By the server's clock. In a replay, the time of its revision. */
  #now = 0;
  /** The time that the loaded records describe. Bars end here at the latest, because a later end may not be loaded yet. */
  #loadedUntil = 0;
  /** @type {import('../outage.js').Outage | undefined} */
  #outage;
  #showsQuietLocks = false;
  #dueAt = 0;
  #showDetails = createDetails(part('details'));

  constructor() {
    this.#connectControls();
    followPointer({ lanes: part('lanes'), axis: part('axis'), brush: part('brush') }, {
      select: (span) => this.#select(span),
      zoom: (left, right) => this.#zoom(left, right),
      describe: (span) => describeSpan(span, this.#loadedUntil, !this.#outage),
    });
    addEventListener('hashchange', () => this.#followUrl());
    // Drawing can add a scroll bar, which must not happen during the observer's call.
    new ResizeObserver(() => requestAnimationFrame(() => this.#draw())).observe(part('axis'));
    this.#followUrl();
  }

  /** @param {Overview} overview */
  update(overview) {
    const { replay } = overview;
    const hasMoved = replay?.current.revision !== this.#overview?.replay?.current.revision;
    this.#overview = overview;
    this.#outage = outageOf(overview);
    this.#now = replay ? timeOfOverview(overview) : Math.max(this.#now, overview.unix_ms);
    const isDue = !replay && performance.now() >= this.#dueAt;
    if (hasMoved) this.#closeFeed();
    if (isDue || hasMoved || this.#feed?.isBehind || this.#feed?.problems.length) this.#load();
  }

  redraw() {
    this.#draw();
  }

  #connectControls() {
    const live = { from: undefined, to: undefined, span: undefined };
    part('filter').addEventListener('submit', (event) => {
      event.preventDefault();
      changeUrlState({ prefix: fromInert(part('prefix').value), lock: undefined, span: undefined });
    });
    part('period').addEventListener('change', () => changeUrlState({ ...live, last: part('period').value }));
    part('now').addEventListener('click', () => changeUrlState(live));
    const zooms = { in: [0.25, 0.75], out: [-0.5, 1.5], earlier: [-0.5, 0.5], later: [0.5, 1.5] };
    for (const [name, [left, right]] of Object.entries(zooms)) part(name).addEventListener('click', () => this.#zoom(left, right));
    part('lanes').addEventListener('keydown', ({ key }) => {
      if (key === 'Escape') this.#select(undefined);
      if (key === 'ArrowLeft' || key === 'ArrowRight') this.#selectNextWait(key === 'ArrowLeft' ? -1 : 1);
    });
    part('quiet').addEventListener('click', () => {
      this.#showsQuietLocks = !this.#showsQuietLocks;
      this.#draw();
    });
    part('ranking').addEventListener('click', ({ target }) => {
      const key = target instanceof Element && target.closest('li')?.dataset.key;
      const spans = rankServices(this.#groups).find((rank) => rank.key === key)?.spans ?? [];
      this.#select(spans.sort((a, b) => overlap(b, this.#range) - overlap(a, this.#range))[0]);
    });
  }

  #followUrl() {
    const { lock, prefix = '' } = readUrlState();
    part('prefix').value = inert(prefix);
    setText(part('title'), `Timeline of ${lock ?? (prefix ? `${prefix}…` : 'all locks')}`);
    this.#load();
    this.#draw();
  }

  /** The range in the URL, or else the last minutes. */
  #wantedRange() {
    const state = readUrlState();
    const [from, to] = [state.from, state.to].map((time) => Date.parse(time ?? ''));
    if (from < to) return { from, to, period: '' };
    const usual = this.#overview?.replay ? '24h' : '5m';
    const period = state.last && MINUTES_OF_PERIOD.has(state.last) ? state.last : usual;
    return { from: this.#now - (MINUTES_OF_PERIOD.get(period) ?? 0) * 60_000, to: this.#now, period };
  }

  #closeFeed() {
    this.#feed?.close();
    this.#feed = undefined;
  }

  async #load() {
    if (!this.#overview || !isInCurrentView('timeline')) return;
    const state = readUrlState();
    const prefix = state.lock ?? state.prefix ?? '';
    const { from } = this.#wantedRange();
    if (this.#feed?.prefix !== prefix || from < this.#feed.since) {
      this.#feed?.close();
      this.#feed = new HistoryFeed(prefix, from - MARGIN_MS);
    }
    const feed = this.#feed;
    if (feed.isLoading) return;
    let until = this.#now;
    await feed.load(this.#overview.mode !== undefined, until);
    if (feed !== this.#feed) return;
    const began = performance.now();
    this.#history = buildSpans(feed);
    // Without a quorum, a claim may have ended without a record.
    if (this.#outage) until = Math.min(until, Math.max(this.#outage.since, feed.since));
    // Records can be newer than the last overview, and the leader's clock can be ahead.
    for (const { start, end, beganEarlier } of this.#history.spans) {
      if (end < Infinity || !beganEarlier) until = Math.max(until, end === Infinity ? start : end);
    }
    this.#now = Math.max(this.#now, until);
    this.#loadedUntil = Math.min(until, feed.lagsAt);
    this.#draw();
    this.#dueAt = began + Math.min(PAUSE_MAX_MS, (performance.now() - began) * PAUSE_PER_DRAWING_TIME);
  }

  #draw() {
    if (!this.#overview || !isInCurrentView('timeline')) return;
    const { lock, prefix = '', span: id } = readUrlState();
    const now = this.#loadedUntil;
    const wanted = this.#wantedRange();
    const contended = (wanted.period && this.#overview.contention?.items) || [];
    const spans = [...this.#history.spans, ...hungHolds(contended, now)]
      .filter((span) => (lock ? span.lock === lock : span.lock.startsWith(prefix)));
    const range = this.#range = wanted.period ? withoutEmptyStart(wanted, spans) : wanted;
    const selected = this.#selected = id ? findSpan(spans, id) : undefined;
    const waiters = new Map(contended.map((item) => [item.lock, item.waiters]));
    const locks = groupByLock(spans, { from: range.from, to: Math.min(range.to, now) }, selected, waiters);
    const { groups } = locks;
    const coverage = this.#coverageOf(wanted);
    this.#groups = groups;
    const others = selected ? counterparts(selected, spans, now) : [];
    const { width } = part('axis').getBoundingClientRect();
    const scene = { ...range, ...coverage, now, width, selected, related: new Set(others.map(({ span }) => span)) };
    const { shown, omitted } = this.#foldQuietLocks(locks);
    drawAxis(part('axis'), scene);
    drawGroups(part('groups'), shown, scene);
    drawRanking(part('ranking'), rankServices(groups));
    setText(part('blameless'), describeNoBlame(locks, coverage));
    part('details').hidden = !selected;
    if (selected) {
      setText(part('sentence'), describeSpan(selected, now, !this.#outage));
      this.#showDetails(selected, others, now);
    }
    part('period').value = wanted.period;
    part('now').disabled = wanted.period !== '';
    setText(part('range'), this.#now ? `${formatTime(range.from).slice(0, 10)} UTC, ${formatDuration(range.to - range.from)}` : '');
    this.#showRemarks(omitted, coverage);
  }

  /**
   * @param {Range} range
   * @returns {Coverage}
   */
  #coverageOf({ from, to }) {
    const { completeFrom = from, problems = [], isBehind } = this.#feed ?? {};
    const incompleteBefore = completeFrom > from ? completeFrom : undefined;
    const unconfirmedAfter = this.#outage && this.#outage.since < to ? this.#outage.since : undefined;
    const isLoaded = !isBehind && problems.length === 0 && this.#history.undated === 0;
    return { incompleteBefore, unconfirmedAfter, isComplete: isLoaded && (incompleteBefore ?? unconfirmedAfter) === undefined };
  }

  /**
   * Chooses the groups to draw. If anybody has waited, one line stands for all quiet locks. `omitted` counts the other locks.
   * @param {{groups: import('../timeline/lanes.js').LockGroup[], total: number}} locks
   */
  #foldQuietLocks({ groups, total }) {
    const canFold = groups.some(isContended) && groups.slice(0, LOCKS_MAX).some(isQuiet);
    const isFolded = canFold && !this.#showsQuietLocks;
    const shown = groups.filter((group, index) => (index < LOCKS_MAX && !(isFolded && isQuiet(group))) || group.lock === this.#selected?.lock);
    part('quiet').hidden = !canFold;
    part('quiet').ariaExpanded = String(!isFolded);
    setText(part('quiet'), `${pluralize(total - groups.filter((group) => !isQuiet(group)).length, 'lock')} without a recorded wait`);
    return { shown, omitted: isFolded ? 0 : total - shown.length };
  }

  /**
   * @param {number} hiddenLocks
   * @param {Coverage} coverage
   */
  #showRemarks(hiddenLocks, coverage) {
    const { problems = [], isLoaded, isBehind, isTruncated } = this.#feed ?? {};
    const { cluster, replay } = this.#overview ?? {};
    const { undated } = this.#history;
    setText(part('status'), problems.join(' '));
    part('status').hidden = problems.length === 0;
    setText(part('gaps'), describeGaps(coverage));
    part('gaps').hidden = part('gaps').textContent === '';
    part('empty').hidden = this.#groups.length > 0 || problems.length > 0;
    const nothing = isTruncated ? 'The page has no records of this time. Select a lock or a prefix to load fewer.'
      : 'The history has no claims in this time. A longer period may have some.';
    setText(part('empty'), isLoaded && !isBehind ? nothing : 'Loading the history…');
    part('blameless').hidden = this.#groups.length === 0 || part('ranking').children.length > 0;
    const { lock, prefix = '' } = readUrlState();
    setText(part('remarks'), [
      !lock && prefix.includes('*') && 'A * is no wildcard in a prefix.',
      !lock && prefix.trim() !== prefix && 'A space at either end is part of the prefix.',
      hiddenLocks > 0 && `Not drawn: ${pluralize(hiddenLocks, 'quieter lock')}. Enter a prefix to see them.`,
      undated > 0 && `Not drawn: ${pluralize(undated, 'bar')} whose time is unknown.`,
      isBehind && 'Newer records are still loading. Select a lock or a prefix to load fewer.',
      isTruncated && `The page keeps only the newest records, up to ${formatInteger(RECORDS_MAX)}.`,
      replay && 'A backup lacks refused tries, and waits that timed out within one sidecar.',
      cluster && cluster.node !== cluster.leader && 'Only the leader and the sidecars show refused tries.',
    ].filter(Boolean).join(' '));
  }

  /**
   * A selection stops the time, so that the span stays in view, also for those who get the URL.
   * @param {Span | undefined} span
   */
  #select(span) {
    if (span) changeUrlState({ ...rangeInUrl(this.#range), span: `${Math.max(span.start, 0)} ${spanId(span)}` });
    else if (this.#selected) changeUrlState({ span: undefined });
    const bar = part('lanes').querySelector('.bar.selected');
    for (const around of ['.lock-group', '.lane']) bar?.closest(around)?.scrollIntoView({ block: 'nearest' });
  }

  /** @param {number} step */
  #selectNextWait(step) {
    const waits = this.#groups.flatMap(({ lanes }) => lanes.flatMap(({ spans }) => spans.filter(isBlocked)));
    const index = waits.findIndex((span) => span === this.#selected);
    this.#select(waits.at(index < 0 ? Math.min(step, 0) : (index + step) % waits.length));
  }

  /**
   * @param {number} left as a fraction of the current range
   * @param {number} right
   */
  #zoom(left, right) {
    const { from, to } = this.#range;
    const length = Math.min(RANGE_MAX_MS, Math.max(RANGE_MIN_MS, (right - left) * (to - from)));
    const end = Math.min(this.#now, from + ((left + right) / 2) * (to - from) + length / 2);
    changeUrlState(rangeInUrl({ from: end - length, to: end }));
  }
}

/** @param {Range} range */
function rangeInUrl({ from, to }) {
  return { from: new Date(from).toISOString(), to: new Date(to).toISOString() };
}

/**
 * An id can be used again after a timeout, so the URL also has the start. That can shift a little when the claim ends.
 * @param {Span[]} spans
 * @param {string} startAndId
 */
function findSpan(spans, startAndId) {
  const [start, id] = [parseInt(startAndId, 10), startAndId.slice(startAndId.indexOf(' ') + 1)];
  return spans.filter((span) => spanId(span) === id).sort((a, b) => Math.abs(a.start - start) - Math.abs(b.start - start))[0];
}

/**
 * A busy cluster keeps only seconds of history. An empty stretch before them would look like a free lock.
 * @param {Range} range
 * @param {Span[]} spans sorted by their start
 */
function withoutEmptyStart({ from, to }, spans) {
  const first = spans.find(({ end }) => end >= from)?.start ?? from;
  return { from: Math.max(from, Math.floor(to - Math.max(1_000, (to - first) * 1.02))), to };
}
