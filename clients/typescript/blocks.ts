/**
 * Which blocks of `withLock` are nested, for implicit owners and re-entrancy.
 *
 * A block is nested if it begins in the async context of a running block, and is awaited in that context. The context alone
 * is not enough: timers, event handlers and calls that nobody awaits inherit it, too.
 */
import { AsyncLocalStorage } from "node:async_hooks";
import { WatchedPromise } from "./awaited.js";
import { isInCallback } from "./caller.js";
import { type Claim, newId } from "./claim.js";
import { clearTimeout, monotonic, setTimeout, TIMER_MAX_MS } from "./clock.js";
import { LockError } from "./errors.js";
import type { Keeper } from "./keeper.js";
import type { LockOptions } from "./options.js";

const current = new AsyncLocalStorage<Block>();

/** `lockSet` only if the block is reentrant. */
interface Held {
  keeper: Keeper;
  claim: Claim;
  lockSet: string | undefined;
}

export class Block {
  /** Called if the block turns out to be nested only after `open`. */
  onNested: (() => void) | undefined;
  #owner = "";
  /** The running block in whose context this one has begun. */
  #outer: Block | undefined;
  #isNested = false;
  #held: Held | undefined;
  /** The one inner block that shares the owner. */
  #heir: Block | undefined;
  /** The one inner block that shares the claim, and the blocks that wait to. */
  #guest: Block | undefined;
  #waiting: Set<() => void> | undefined;
  #host: Block | undefined;

  /** Calls `body` with a new block. Return the result to the app as it is: awaiting it here would count as nesting. */
  static begin<T>(mayNest: boolean, body: (block: Block) => Promise<T>): Promise<T> {
    const [block, outer] = [new Block(), current.getStore()];
    if (!outer || !outer.#held) return body(block);
    block.#outer = outer;
    if (!mayNest || isInCallback()) return body(block);
    return WatchedPromise.of(body(block), () => {
      if (block.#isNested || !outer.enclosesCaller) return;
      block.#isNested = true;
      block.onNested?.();
    });
  }

  get enclosesCaller(): boolean {
    let block = current.getStore();
    while (block && block !== this) block = block.#outer;
    return block !== undefined;
  }

  /** Resolves with the implicit owner. Two claims may share one only if the first is not released while the second waits. */
  async open(): Promise<string> {
    const outer = this.#outer;
    // An `await` reaches the promise in the next turn, and one more allows for a wrapper.
    for (let turn = 0; outer && !this.#isNested && turn < 2; turn += 1) await null;
    if (!outer || !this.#isNested || outer.#heir || !outer.#held || outer.#held.claim.lost) return (this.#owner = newId());
    outer.#heir = this;
    return (this.#owner = outer.#owner);
  }

  /** Whether a reentrant block holds these locks in this context, though this block may not be nested in it. */
  isInContextOf(keeper: Keeper, lockSet: string): boolean {
    const outer = this.#outer;
    return outer !== undefined && (outer.#holds(keeper, lockSet) || outer.isInContextOf(keeper, lockSet));
  }

  /** The claim of a reentrant block around this one. Parallel inner blocks take turns, as they would without re-entry. */
  async reenter(keeper: Keeper, lockSet: string, options: LockOptions): Promise<Claim | undefined> {
    const until = monotonic() + (options.waitMs ?? 0);
    for (let host; (host = this.#findHost(keeper, lockSet)); ) {
      options.signal?.throwIfAborted();
      if (!host.#guest) {
        host.#guest = this;
        this.#host = host;
        return host.#held?.claim;
      }
      if (monotonic() >= until) {
        throw new LockError(options.waitMs ? "wait-timeout" : "lock-held", "a parallel call in the same block has the lock", true);
      }
      await host.#guestLeft(until, options.signal);
    }
    return undefined;
  }

  /** Runs the work, and waits for an inner block that still uses the claim. */
  async run<T>(held: Held, work: () => T | PromiseLike<T>): Promise<T> {
    this.#held = held;
    try {
      return await this.inContext(work);
    } finally {
      this.#held = undefined;
      while (this.#guest) await this.#guestLeft(Infinity);
    }
  }

  inContext<T>(work: () => T): T {
    return current.run(this, work);
  }

  /** A claim that may linger ends by itself, so later waits must not count as keeping it. */
  end(mayLinger: boolean): void {
    const [host, outer] = [this.#host, this.#outer];
    if (host) {
      host.#guest = undefined;
      for (const wake of host.#waiting ?? []) wake();
    }
    if (outer && outer.#heir === this) {
      if (mayLinger) outer.#renewOwner();
      outer.#heir = undefined;
    }
    // Else work that each block leaves behind for the next would build an endless chain.
    while (this.#outer && !this.#outer.#held) this.#outer = this.#outer.#outer;
  }

  #renewOwner(): void {
    this.#owner = newId();
    if (this.#outer && this.#outer.#heir === this) this.#outer.#renewOwner();
  }

  #holds(keeper: Keeper, lockSet: string): boolean {
    return this.#held?.keeper === keeper && this.#held.lockSet === lockSet && !this.#held.claim.released;
  }

  #findHost(keeper: Keeper, lockSet: string): Block | undefined {
    const outer = this.#outer;
    if (!outer || !this.#isNested) return undefined;
    if (outer.#holds(keeper, lockSet)) return outer;
    return outer.#held && outer.#findHost(keeper, lockSet);
  }

  /** Also resolves at `until`, and when the signal is aborted. */
  #guestLeft(until: number, signal?: AbortSignal): Promise<void> {
    return new Promise((resolve) => {
      const wake = () => {
        clearTimeout(timer);
        signal?.removeEventListener("abort", wake);
        this.#waiting?.delete(wake);
        resolve();
      };
      const timer = setTimeout(wake, Math.min(until - monotonic(), TIMER_MAX_MS));
      signal?.addEventListener("abort", wake);
      (this.#waiting ??= new Set()).add(wake);
    });
  }
}
