/** Limits the connections for one kind of short request. */
import { monotonic } from "./clock.js";
import { type Bounds, GRACE_MS, watch } from "./watch.js";

/** Requests take turns in the order of their arrival. */
export class Gate {
  readonly #url: string;
  readonly #limit: () => number;
  readonly #queue = new Set<() => void>();
  #inside = 0;

  constructor(url: string, limit: () => number) {
    this.#url = url;
    this.#limit = limit;
  }

  /** Calls `send` in its turn, with the rest of the timeout. Without a queue, that happens before this returns. */
  async pass<T>(bounds: Bounds, send: (timeoutMs: number) => Promise<T>): Promise<T> {
    let { timeoutMs } = bounds;
    if (!this.#queue.size && this.#inside < this.#limit()) {
      this.#inside += 1;
    } else {
      const until = monotonic() + timeoutMs;
      await this.#turn(bounds);
      timeoutMs = Math.max(Math.round(until - monotonic()), Math.min(timeoutMs, GRACE_MS));
    }
    try {
      return await send(timeoutMs);
    } finally {
      this.#inside -= 1;
      this.#advance();
    }
  }

  #turn(bounds: Bounds): Promise<void> {
    return new Promise((resolve, reject) => {
      const stopWatching = watch(this.#url, bounds, (reason) => {
        this.#queue.delete(admit);
        reject(reason);
      });
      const admit = () => {
        stopWatching();
        resolve();
      };
      this.#queue.add(admit);
    });
  }

  #advance(): void {
    for (const admit of this.#queue) {
      if (this.#inside >= this.#limit()) return;
      this.#queue.delete(admit);
      this.#inside += 1;
      admit();
    }
  }
}
