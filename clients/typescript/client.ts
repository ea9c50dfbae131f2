/** The entry to all functions of the package. */
import { Acquisition } from "./acquisition.js";
import { Block } from "./blocks.js";
import { type Callee, holderInfo } from "./caller.js";
import { Claim } from "./claim.js";
import { Election } from "./election.js";
import { LockError } from "./errors.js";
import { type Keeper, keeperOf } from "./keeper.js";
import { Lock } from "./lock.js";
import { fieldsOf, type LockOptions, type Locks, lockSet } from "./options.js";
import { type LockState, read, verify } from "./reads.js";
import { claimPath } from "./sidecar.js";

const TAKEN = ["lock-held", "lock-delay", "wait-timeout"];

/** How a client talks to its sidecar. */
export interface ClientOptions {
  /**
   * Has the token, if the sidecar requires one. The default is `SIDELOCK_API_TOKEN_FILE`. The file is read for each request,
   * so you can replace the token at any time.
   */
  tokenFile?: string;
  /** `false`, or `SIDELOCK_HOLDER_INFO=0`, keeps program, process id, thread and call site out of claims. */
  holderInfo?: boolean;
}

/** Takes locks from one sidecar. Clients are cheap and need no closing: they share their connections. */
export class Client {
  readonly #keeper: Keeper;
  readonly #holderInfo: boolean;

  /** `url` is `http://HOST:PORT` or `unix:PATH`. The default is `SIDELOCK_URL`, or else `http://127.0.0.1:5625`. */
  constructor(url = process.env.SIDELOCK_URL || "http://127.0.0.1:5625", options: ClientOptions = {}) {
    this.#keeper = keeperOf(url, options.tokenFile ?? process.env.SIDELOCK_API_TOKEN_FILE);
    this.#holderInfo = options.holderInfo ?? process.env.SIDELOCK_HOLDER_INFO !== "0";
  }

  /** Claims one lock, or several: all or nothing. Rejects with LockError if you do not get it. */
  lock(locks: Locks, options: LockOptions = {}): Promise<Lock> {
    return this.#lock(locks, options, this.lock);
  }

  /** As `lock`, but resolves with null if somebody else has the lock. */
  async tryLock(locks: Locks, options: LockOptions = {}): Promise<Lock | null> {
    try {
      return await this.#lock(locks, options, this.tryLock);
    } catch (error) {
      if (error instanceof LockError && TAKEN.includes(error.code)) return null;
      throw error;
    }
  }

  /**
   * Holds the lock while `work` runs, and resolves with its result. Rejects with the error of `work`, or else with LockLost
   * if the lock was lost. A durable lock stays.
   *
   * A block that `work` awaits has the same owner, so deadlocks are found. Blocks that run in parallel have their own.
   */
  async withLock<T>(locks: Locks, options: LockOptions, work: (lock: Lock) => T | PromiseLike<T>): Promise<T> {
    if (typeof work !== "function") throw new TypeError("withLock takes the locks, the options and a function");
    if (options.durable && options.reentrant) throw new LockError("invalid-request", "a durable lock cannot be reentrant");
    const fields = this.#fields(locks, options, this.withLock);
    const reentry = options.reentrant ? lockSet(locks, options) : undefined;
    const block = await Block.begin();
    if (options.owner === undefined && !options.durable) fields.implicit_owner = block.owner;
    let mayLinger = false;
    try {
      const shared = reentry && block.find(this.#keeper, reentry);
      const claim = shared || (await new Acquisition(this.#keeper, fields, options).run());
      const lock = new Lock(this.#keeper, claim);
      let result: T;
      try {
        lock.check();
        result = await block.run(this.#keeper, claim, reentry, () => work(lock));
      } catch (error) {
        if (!claim.durable) await lock.release().catch(() => (mayLinger = true)); // the error of the block says more
        throw error;
      }
      if (!claim.durable) await lock.release();
      else if (!claim.released) lock.check();
      return result;
    } catch (error) {
      mayLinger ||= !(error instanceof LockError && error.problem.status === 409);
      throw error;
    } finally {
      block.end(mayLinger);
    }
  }

  /**
   * Takes over a durable lock, which any process may have taken. Renews it for `ttlMs` from now, or for as long as before.
   * Rejects with LockLost if the lock was lost or released.
   */
  async renew(claimId: string, ttlMs?: number): Promise<Lock> {
    const lock = new Lock(this.#keeper, new Claim(claimId, true));
    await lock.renew(ttlMs);
    return lock;
  }

  /** Gives a durable lock back, which any process may have taken. A repeat does nothing. */
  async release(claimId: string): Promise<void> {
    await this.#keeper.sidecar.insist("DELETE", claimPath(claimId));
  }

  /** Who holds the lock now, and how many wait. The read is linearizable. */
  read(name: string): Promise<LockState> {
    return read(this.#keeper.sidecar, name);
  }

  /** Whether the claim with this fencing token holds the lock now. */
  verify(name: string, token: number): Promise<boolean> {
    return verify(this.#keeper.sidecar, name, token);
  }

  /** The election whose leader is the holder of the lock `name`. */
  election(name: string): Election {
    return new Election(this.#keeper.sidecar, name, (options, callee) => this.#lock(name, options, callee));
  }

  async #lock(locks: Locks, options: LockOptions, callee: Callee): Promise<Lock> {
    if (options.reentrant) throw new LockError("invalid-request", "only withLock can be reentrant");
    return new Lock(this.#keeper, await new Acquisition(this.#keeper, this.#fields(locks, options, callee), options).run());
  }

  #fields(locks: Locks, options: LockOptions, callee: Callee): Record<string, unknown> {
    const fields = fieldsOf(locks, options);
    if (this.#holderInfo) fields.app ??= holderInfo(callee);
    return fields;
  }
}
