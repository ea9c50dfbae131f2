// Keeps the contention of the last five minutes for the chart. The server sends only the current values.

const SPAN_MIN_MS = 5_000;
export const SPAN_MAX_MS = 300_000;

export class ContentionHistory {
  #snapshots = []; // {at, locks: Map from lock name to its contention}, oldest first

  add(at, items) {
    while (this.#snapshots.at(-1)?.at >= at) this.#snapshots.pop(); // The time stands still in a replay.
    this.#snapshots.push({ at, locks: new Map(items.map((item) => [item.lock, item])) });
    while (this.#snapshots[0].at < at - SPAN_MAX_MS) this.#snapshots.shift();
  }

  /** @param {{at: number, items: {lock: string}[]}[]} past oldest first; only those before the first snapshot count */
  addPast(past) {
    const known = this.#snapshots.splice(0);
    for (const { at, items } of past) if (at < known[0].at) this.add(at, items);
    this.#snapshots.push(...known);
  }

  /** The time span of the chart that shows the whole history, in milliseconds. */
  span(now) {
    const age = now - (this.#snapshots[0]?.at ?? now);
    return Math.min(SPAN_MAX_MS, Math.max(SPAN_MIN_MS, age));
  }

  /** One series for each of the `count` locks with the greatest sum of `measure`, greatest first. */
  series(measure, count) {
    const sums = new Map();
    for (const { locks } of this.#snapshots) {
      for (const [lock, item] of locks) sums.set(lock, (sums.get(lock) ?? 0) + item[measure]);
    }
    const contended = [...sums].filter(([, sum]) => sum > 0);
    contended.sort(([lockA, sumA], [lockB, sumB]) => sumB - sumA || (lockA < lockB ? -1 : 1));
    return contended.slice(0, count).map(([lock]) => ({
      lock,
      points: this.#snapshots.map(({ at, locks }) => ({ at, value: locks.get(lock)?.[measure] ?? 0 })),
    }));
  }
}
