/** A granted claim as the app sees it. */
import { AsyncResource } from "node:async_hooks";
import type { Block } from "./blocks.js";
import { isInCallback } from "./caller.js";
import type { Claim, ClaimAnswer } from "./claim.js";
import { cleanUp } from "./cleanup.js";
import { clearTimeout, monotonic, setTimeout } from "./clock.js";
import { LockError, LockLost } from "./errors.js";
import type { Keeper } from "./keeper.js";
import { milliseconds } from "./options.js";
import { claimPath } from "./sidecar.js";
import { isAbortBy } from "./signals.js";
import { testServers } from "./test-servers.js";

/** How long a release waits for a block, whose work may itself wait for the caller. */
const WORK_WAIT_MAX_MS = 5_000;

/** A claim that ends for one of these reasons has held until its safe deadline. A lock that was broken by force has not. */
const EXPIRY_REASONS = ["deadline-passed", "ttl-expired", "max-hold", "session-expired", "session-lost", "cluster-restored", "not-found"];

/** The locks whose block is running, outer ones first. */
const inBlocks = new Set<Lock>();

/** A lock that you hold. `await using` it, or call `release`. */
export class Lock {
  /** Identifies the holder. */
  readonly claimId: string;
  /** The fencing token of each lock, by name. */
  readonly tokens: ReadonlyMap<string, number>;
  readonly #keeper: Keeper;
  readonly #claim: Claim;
  /** The async context of the code that has taken the lock, for the listeners of `signal`. */
  readonly #context = new AsyncResource("SidelockLock");
  #released: Promise<void> | undefined;
  /** A loss that only the response to the release has shown. */
  #lateLoss: LockLost | undefined;
  #isHeld = true;
  #isFree = false;
  /** A loss, or the request to stop. */
  #reported: LockLost | undefined;
  /** The request to stop, if it came through this object. */
  #stop: LockLost | undefined;
  #loss: AbortController | undefined;
  /** The block whose work is running. */
  #block: Block | undefined;
  /** Resolves when the block has ended, or the first release from elsewhere has waited long enough. */
  #workWait: Promise<void> | undefined;
  #endWorkWait: (() => void) | undefined;
  /** Whether the listeners of `signal` are running. */
  #isAborting = false;

  /** @internal */
  constructor(keeper: Keeper, claim: Claim) {
    this.#keeper = keeper;
    this.#claim = claim;
    this.claimId = claim.id;
    this.tokens = claim.tokens;
    this.#reported = claim.lost ?? claim.stop;
    claim.listeners.push(this.#report);
    const test = testServers.get(keeper.sidecar.url);
    test?.claims.push({ tokens: claim.tokens, reportBreak: () => keeper.lose(claim, new LockLost("broken")) });
  }

  /**
   * The lock of the outermost running block that holds this claim.
   * @internal
   */
  static ofBlock(claimId: string): Lock | undefined {
    for (const lock of inBlocks) if (lock.claimId === claimId && lock.#isHeld) return lock;
    return undefined;
  }

  /**
   * Aborted when the lock is lost or given up from elsewhere, and when the work of `withLock` fails, with a LockLost as its
   * reason. Your own `release` does not abort it. Listeners run in the async context of the code that has taken the lock.
   */
  get signal(): AbortSignal {
    this.#loss ??= new AbortController(); // on demand, because signals are slow to make
    if (this.#reported) this.#loss.abort(this.#reported);
    return this.#loss.signal;
  }

  /** The fencing token. Send it with every access: the resource refuses smaller ones. */
  get token(): number {
    const [token, another] = this.tokens.values();
    if (token === undefined || another !== undefined) throw new TypeError("use tokens: this claim has several locks");
    return token;
  }

  /** The lock is certain until then, in time of the real `performance.now()`, also under fake timers. */
  get deadline(): number {
    this.#keeper.renewer.catchUp();
    return this.#claim.deadline;
  }

  /** @internal */
  get isHeld(): boolean {
    this.#keeper.check(this.#claim);
    return this.#isHeld && !this.#claim.lost;
  }

  /**
   * Whether the claim may outlive the block that has ended.
   * @internal
   */
  get mayLinger(): boolean {
    return !this.#isFree;
  }

  /** Throws LockLost unless you are certain to hold the lock now. */
  check(): void {
    if (!this.isHeld || this.#reported) throw this.#claim.lost ?? this.#reported ?? new LockLost("released");
  }

  /**
   * Renews a durable lock for `ttlMs` from now, or for as long as before. All other locks need no renewal.
   * Read `token` again afterwards: it changes if the cluster was restored from a backup.
   */
  async renew(ttlMs?: number): Promise<void> {
    const claim = this.#claim;
    if (claim.lost) throw claim.lost;
    const [asked, body] = [monotonic(), { ttl_ms: milliseconds("ttlMs", ttlMs) }];
    try {
      claim.accept(asked, await this.#keeper.sidecar.request("POST", `${claimPath(claim.id)}/renew`, { body }));
    } catch (error) {
      if (error instanceof LockLost) this.#keeper.lose(claim, error);
      throw error;
    }
    this.#keeper.keep(claim);
    if (claim.isEarly(asked, monotonic())) await this.#refreshDeadline();
  }

  /** A read waits for no disk. Without it, a slow renewal leaves too little time for the next one. */
  async #refreshDeadline(): Promise<void> {
    const [claim, renewed, asked] = [this.#claim, this.#claim.deadline, monotonic()];
    try {
      const answer = await this.#keeper.sidecar.request<ClaimAnswer>("GET", claimPath(claim.id));
      if (claim.deadline === renewed) claim.extend(asked, answer.safe_for_ms); // else another renewal may have shortened the lease
    } catch (error) {
      if (!(error instanceof LockError)) throw error; // else the deadline of the renewal stands
    }
    if (claim.lost) throw claim.lost;
  }

  /**
   * Gives the lock back. Rejects with LockLost if you had lost it before. Repeat it if it fails for another reason; else a
   * repeat does nothing more. `retryable` is about this call: do not repeat the work.
   *
   * From a timer, a signal handler or an event handler, or from outside the lock's `withLock`, it first aborts `signal`.
   * The work of `withLock` then keeps the lock until it ends, but for at most 5 seconds. The call waits for that.
   */
  release(): Promise<void> {
    const isFromHolder = (this.#block?.enclosesCaller ?? true) && !isInCallback();
    return isFromHolder ? this.#releaseOnce() : this.giveUp("released");
  }

  /** As your own `release`, but a durable lock stays. Rejects only if you had lost the lock: a failed release is a warning. */
  async [Symbol.asyncDispose](): Promise<void> {
    if (!this.#claim.durable) await this.#finish(this.#block ? this.release() : this.#releaseOnce());
  }

  /** Rejects only with a loss from before the end of the work. Any other error would make the app repeat finished work. */
  async #finish(release: Promise<void>): Promise<void> {
    const loss = this.#claim.lost ?? this.#lateLoss;
    try {
      await release;
    } catch (error) {
      if (loss) throw loss;
      if (error instanceof LockLost && !EXPIRY_REASONS.includes(error.reason)) throw error;
      process.emitWarning(`cannot release the lock after its work (claim ${this.claimId}): ${error}`, "SidelockWarning");
    }
  }

  /**
   * Stops the work, and then releases.
   * @internal
   */
  async giveUp(reason: "released" | "resigned"): Promise<void> {
    if (this.#isHeld) {
      this.#keeper.check(this.#claim);
      const stop = (this.#stop ??= this.#reported ?? new LockLost(reason));
      const { listeners } = this.#claim;
      this.#claim.stop ??= stop;
      // Reentrant blocks inside this one are a part of its work.
      for (const report of listeners.slice(listeners.indexOf(this.#report))) report(stop);
      if (this.#block) {
        const waited = this.#waitForWork();
        if (this.#isAborting || (this.#block.enclosesCaller && !isInCallback())) {
          // A wait would only delay the end of the work. That end also repeats a failed release, and reports a loss.
          waited.then(() => this.#block && this.#releaseOnce()).catch(() => {});
          return;
        }
        await waited;
      }
    }
    await this.#releaseOnce();
  }

  #waitForWork(): Promise<void> {
    return (this.#workWait ??= new Promise((resolve) => {
      const timer = setTimeout(resolve, WORK_WAIT_MAX_MS);
      this.#endWorkWait = () => {
        clearTimeout(timer);
        resolve();
      };
    }));
  }

  /**
   * Runs the work of a block, and then releases.
   * @internal
   */
  async guard<T>(block: Block, work: () => Promise<T>): Promise<T> {
    let result: T | undefined;
    this.#block = block;
    inBlocks.add(this);
    try {
      this.check();
      result = await work();
    } catch (error) {
      const reported = this.#reported;
      const cause = reported && isAbortBy(reported, error) ? reported : error;
      if (!this.#stop || cause !== this.#stop || this.#claim.lost) {
        // A `Promise.race` with a timeout, or a `Promise.all`, leaves work behind when it rejects.
        if (!this.#claim.durable && this.isHeld) this.#report(new LockLost("released"));
        await this.#endBlock().catch(() => {}); // the error of the block says more
        throw cause === reported ? (this.#claim.lost ?? cause) : cause;
      }
    }
    await this.#endBlock();
    return result as T;
  }

  async #endBlock(): Promise<void> {
    this.#block = undefined;
    inBlocks.delete(this);
    this.#endWorkWait?.();
    if (!this.#claim.durable || this.#stop) await this.#finish(this.#releaseOnce());
    else if (!this.#claim.released) this.check();
  }

  readonly #report = (lost: LockLost): void => {
    if (this.#reported) return;
    this.#reported = lost;
    this.#isAborting = true;
    const abort = () => this.#loss?.abort(lost);
    // In the block's context, so that a listener that releases does not wait for the work, which may wait for it.
    this.#context.runInAsyncScope(() => (this.#block ? this.#block.inContext(abort) : abort()));
    this.#isAborting = false;
  };

  #releaseOnce(): Promise<void> {
    this.#keeper.check(this.#claim);
    return (this.#released ??= this.#release());
  }

  async #release(): Promise<void> {
    const claim = this.#claim;
    if (this.#isHeld) claim.listeners.splice(claim.listeners.indexOf(this.#report), 1);
    this.#isHeld = false;
    if (claim.stop === this.#stop) claim.stop = undefined;
    if (!claim.listeners.length) await this.#delete();
    if (claim.lost) throw claim.lost;
    this.#isFree = true;
  }

  async #delete(): Promise<void> {
    const { sidecar, renewer } = this.#keeper;
    const [claim, path] = [this.#claim, claimPath(this.claimId)];
    const headers = claim.asyncRelease ? { prefer: "respond-async" } : undefined;
    claim.released = true;
    this.#keeper.forget(claim);
    const cancellations = claim.lost ? undefined : renewer.whenCancelled([...claim.tokens.keys()]);
    if (cancellations) await cancellations;
    try {
      // The sidecar may not know of the loss, and would count a release.
      if (claim.lost) await cleanUp(sidecar, path, { prefer: "lost" });
      else await sidecar.release(renewer.stream ? `${path}?client=${renewer.stream.clientId}` : path, headers);
    } catch (error) {
      if (error instanceof LockLost) throw (this.#lateLoss = error);
      this.#released = undefined;
      if (!claim.durable) {
        // The caller can repeat the release, but the end of a scope does not.
        void cleanUp(sidecar, path);
        this.#keeper.abandon(claim);
      }
      throw error;
    } finally {
      renewer.idle.unpin(claim);
    }
  }
}
