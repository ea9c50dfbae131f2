/** Decides when the stream to a sidecar, and the thread behind it, can end. */
import { clearTimeout, monotonic, setTimeout } from "./clock.js";
import { delayUntil } from "./sidecar.js";

const FIRST_IDLE_MS = 10_000;
/** A thread takes long to start, so the idle time doubles for an app that returns. With this limit, a job of each minute keeps it. */
const IDLE_MAX_MS = 80_000;

/**
 * Calls `close` when no claim has needed the stream for a while. The sidecar takes the end of a stream for the death of its
 * process, so a claim needs it from before its request until after its release.
 */
export class IdleWatch {
  readonly #close: () => Promise<void>;
  readonly #users = new Set<object>();
  #idleMs = FIRST_IDLE_MS;
  #usedAt = 0;
  #neededUntil = 0;
  #timer: NodeJS.Timeout | undefined;

  constructor(close: () => Promise<void>) {
    this.#close = close;
  }

  pin(user: object): void {
    this.#users.add(user);
    if (!this.#timer) this.#checkAt(monotonic() + this.#idleMs);
  }

  unpin(user: object): void {
    this.#users.delete(user);
    this.#usedAt = monotonic();
  }

  keepFor(ms: number): void {
    this.#neededUntil = Math.max(this.#neededUntil, monotonic() + ms);
  }

  async closeIfUnused(): Promise<void> {
    if (this.#users.size || monotonic() < this.#neededUntil) return;
    clearTimeout(this.#timer);
    this.#timer = undefined;
    await this.#close();
  }

  #checkAt(time: number): void {
    this.#timer = setTimeout(() => this.#check(), delayUntil(time)).unref();
  }

  #check(): void {
    const due = Math.max((this.#users.size ? monotonic() : this.#usedAt) + this.#idleMs, this.#neededUntil);
    if (monotonic() < due) return this.#checkAt(due);
    this.#idleMs = Math.min(2 * this.#idleMs, IDLE_MAX_MS);
    void this.closeIfUnused();
  }
}
