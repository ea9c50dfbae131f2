/** Limits the connections for one kind of short request. */
import { monotonic } from "./clock.js";
import { type Bounds, GRACE_MS, watch } from "./watch.js";

/** Requests get slots in the order of their arrival. */
export class Gate {
  readonly #url: string;
  readonly #limit: () => number;
  readonly #queue = new Set<() => void>();
  #inside = 0;
  #answeredAt = 0;

  constructor(url: string, limit: () => number) {
    this.#url = url;
    this.#limit = limit;
  }

  get limit(): number {
    return Math.ceil(this.#limit());
  }

  /**
   * Calls `send` in a slot, with the rest of the timeout. Only a silent sidecar uses that time up, not a long queue. Without a
   * queue, `send` begins before this returns.
   */
  async pass<T>(bounds: Bounds, send: (timeoutMs: number) => Promise<T>): Promise<T> {
    let { timeoutMs } = bounds;
    if (!this.#queue.size && this.#inside < this.#limit()) this.#inside += 1;
    else timeoutMs = await this.#waitForSlot(bounds);
    try {
      const result = await send(timeoutMs);
      this.#answeredAt = monotonic();
      return result;
    } finally {
      this.#inside -= 1;
      this.#advance();
    }
  }

  /** Resolves with the rest of the timeout. */
  #waitForSlot({ timeoutMs, signal }: Bounds): Promise<number> {
    const entered = monotonic();
    const leftMs = () => Math.round(Math.max(entered, this.#answeredAt) + timeoutMs - monotonic());
    return new Promise((resolve, reject) => {
      const fail = (reason: unknown): void => {
        if (!signal?.aborted && leftMs() > 0) {
          stopWatching = watch(this.#url, { timeoutMs: leftMs(), signal }, fail);
        } else {
          this.#queue.delete(admit);
          reject(reason);
        }
      };
      let stopWatching = watch(this.#url, { timeoutMs, signal }, fail);
      const admit = () => {
        stopWatching();
        resolve(Math.max(leftMs(), GRACE_MS));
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
