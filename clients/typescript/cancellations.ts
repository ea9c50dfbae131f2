/** The cancelled waits that the sidecar may not know of yet. A release that overtook them would give its lock to one of them. */
import { clearTimeout, monotonic, setTimeout } from "./clock.js";

/** A sidecar answers much sooner, unless it hangs or has no quorum. */
const WAIT_MAX_MS = 250;
/** While a call still wants a lock, its releases wait only this often. Steady cancellations would otherwise delay each of them. */
const WANTED_INTERVAL_MS = 1000;

interface Cancellation {
  locks: string[];
  /** Whether the claim's DELETE has succeeded. */
  isDeleted: boolean;
  /** The releases that wait for it. */
  releases: (() => void)[];
}

/** A lock for which calls wait. */
interface Demand {
  /** Of the newest call. */
  waiter: { signal: AbortSignal | undefined };
  /** When a release last began to wait. */
  awaitedAt: number;
}

export class Cancellations {
  /** By claim id. */
  readonly #pending = new Map<string, Cancellation>();
  /** By lock. Cancellations are settled in their order. */
  readonly #last = new Map<string, Cancellation>();
  /** By lock. */
  readonly #demands = new Map<string, Demand>();
  /** By lock, the last pause of a release or a try, until it is over. */
  readonly #pauses = new Map<string, Promise<void>>();
  /** The current pauses of releases by id. Every try waits for them. */
  readonly #pausesOfTries = new Set<Promise<unknown>>();

  /** Returns the function that ends the wait. */
  beginWait(locks: string[], signal: AbortSignal | undefined): () => void {
    const waiter = { signal };
    for (const lock of locks) this.#demands.set(lock, { waiter, awaitedAt: this.#demands.get(lock)?.awaitedAt ?? -Infinity });
    return () => {
      for (const lock of locks) if (this.#demands.get(lock)?.waiter === waiter) this.#demands.delete(lock);
    };
  }

  add(claimId: string, locks: string[]): void {
    if (this.#pending.has(claimId)) return;
    const cancellation = { locks, isDeleted: false, releases: [] };
    this.#pending.set(claimId, cancellation);
    for (const lock of locks) this.#last.set(lock, cancellation);
  }

  /** The locks that have a cancellation on its way. */
  locks(): string[] {
    return [...this.#last.keys()];
  }

  /** Pauses the requests for these locks until their cancellations have arrived. Returns whether a pause has begun. */
  pause(locks: string[]): boolean {
    const awaited = this.#last.size ? locks.flatMap((lock) => this.#toAwait(lock) ?? []) : [];
    if (!awaited.length) return false;
    // An earlier pause may last longer, because of its other locks.
    const pause = Promise.all([whenSettled(awaited), this.whenResumed(locks)]).then(() => {
      for (const lock of locks) if (this.#pauses.get(lock) === pause) this.#pauses.delete(lock);
    });
    for (const lock of locks) this.#pauses.set(lock, pause);
    return true;
  }

  /** Undefined without a pause. Each claim and release waits for this, so that none overtakes an earlier one for the same locks. */
  whenResumed(locks: string[]): Promise<unknown> | undefined {
    const pauses = this.#pauses.size ? locks.flatMap((lock) => this.#pauses.get(lock) ?? []) : [];
    return pauses.length ? Promise.all(pauses) : undefined;
  }

  /** A release by id may free any lock, so a later try of any lock must not overtake it. */
  pauseTries(pause: Promise<unknown>): void {
    this.#pausesOfTries.add(pause);
    void pause.then(() => this.#pausesOfTries.delete(pause));
  }

  /** Extends the pause that a try has for its own locks. */
  whenTriesResume(own: Promise<unknown> | undefined): Promise<unknown> | undefined {
    return this.#pausesOfTries.size ? Promise.all([own, ...this.#pausesOfTries]) : own;
  }

  settle(claimIds: Iterable<string>): void {
    for (const claimId of claimIds) {
      const settled = this.#pending.get(claimId);
      if (!settled) continue;
      this.#pending.delete(claimId);
      for (const lock of settled.locks) if (this.#last.get(lock) === settled) this.#last.delete(lock);
      for (const wake of settled.releases) wake();
    }
  }

  /** A DELETE cancels a wait too, and is usually sooner than the renewer, whose cancellations share requests. */
  noteDeletion(claimId: string): void {
    const deleted = this.#pending.get(claimId);
    if (deleted) deleted.isDeleted = true;
    for (const [oldest, { isDeleted }] of this.#pending) {
      if (!isDeleted) return;
      this.settle([oldest]);
    }
  }

  settleAll(): void {
    this.settle(this.#pending.keys());
  }

  #toAwait(lock: string): Cancellation | undefined {
    const [last, demand] = [this.#last.get(lock), this.#demands.get(lock)];
    if (!last || !demand || demand.waiter.signal?.aborted) return last;
    if (monotonic() - demand.awaitedAt < WANTED_INTERVAL_MS) return undefined;
    demand.awaitedAt = monotonic();
    return last;
  }
}

function whenSettled(awaited: Cancellation[]): Promise<void> {
  return new Promise((resolve) => {
    const timer = setTimeout(resolve, WAIT_MAX_MS);
    let left = awaited.length;
    const wake = () => {
      if (--left > 0) return;
      clearTimeout(timer);
      resolve();
    };
    for (const { releases } of awaited) releases.push(wake);
  });
}
