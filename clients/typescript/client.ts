/** The entry to all functions of the package. */
import { Acquisition } from "./acquisition.js";
import { type Callee, holderInfo } from "./caller.js";
import { Claim } from "./claim.js";
import { Election } from "./election.js";
import { LockError } from "./errors.js";
import { type Keeper, keeperOf } from "./keeper.js";
import { Lock } from "./lock.js";
import { checkOptions, fieldsOf, type LockOptions, type Locks, lockSet } from "./options.js";
import { type LockState, read, verify } from "./reads.js";
import { claimPath, type Credentials } from "./sidecar.js";
import { hasTestSetUrl, testServers, testServerUrl } from "./test-servers.js";
import { runLocked } from "./work.js";

const TAKEN = ["lock-held", "lock-delay", "wait-timeout"];

/** How a client talks to its sidecar. */
export interface ClientOptions {
  /**
   * Has the token, if the sidecar requires one. The default is `SIDELOCK_API_TOKEN_FILE`. The file is read for each request,
   * so you can replace the token at any time.
   */
  tokenFile?: string;
  /** The token itself. The default is `SIDELOCK_API_TOKEN`. An option takes precedence over a variable, and otherwise the file does. */
  apiToken?: string;
  /** Has the PEM certificates that an `https://` address is verified against. The default is `SIDELOCK_API_CA_FILE`, or else Node's roots. */
  caFile?: string;
  /** `false`, or `SIDELOCK_HOLDER_INFO=0`, keeps program, process id, thread and call site out of claims. */
  holderInfo?: boolean;
}

function credentialsOf({ tokenFile, apiToken, caFile }: ClientOptions): Credentials {
  for (const [name, value] of Object.entries({ apiToken, caFile })) {
    if (typeof (value ?? "") !== "string") throw new TypeError(`${name} must be a string`);
  }
  return {
    tokenFile: tokenFile ?? (apiToken ? undefined : process.env.SIDELOCK_API_TOKEN_FILE),
    apiToken: apiToken ?? process.env.SIDELOCK_API_TOKEN,
    caFile: caFile ?? process.env.SIDELOCK_API_CA_FILE,
  };
}

/** Takes locks from one sidecar. Clients are cheap, and closing them is optional: they share their connections. */
export class Client {
  #lastKeeper: Keeper;
  /** Undefined if the app or its test has chosen the address. */
  readonly #defaultUrl: string | undefined;
  #hasUsedTestServer = false;
  readonly #holderInfo: boolean;

  /**
   * `url` is `http://HOST:PORT`, `https://HOST[:PORT]` or `unix:PATH`. The default is `SIDELOCK_URL`, or else `http://127.0.0.1:5625`.
   * While a test server runs, the default is that server.
   */
  constructor(url?: string, options: ClientOptions = {}) {
    if (String(url) === "[object Object]") {
      throw new LockError("invalid-request", "the first argument is the address: write new Client(url, { tokenFile })");
    }
    const hasAddress = url !== undefined || hasTestSetUrl();
    if (url === undefined) url = process.env.SIDELOCK_URL || "http://127.0.0.1:5625";
    this.#defaultUrl = hasAddress ? undefined : url;
    this.#lastKeeper = keeperOf(url, credentialsOf(options));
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
   * if the lock was lost, also in place of the AbortError that the loss has caused. If a release from elsewhere ends `work`
   * in that way, the result is undefined. A durable lock stays. Generators are refused.
   *
   * Once `work` has begun, no error is `retryable`, not even that of a nested call. A failed release is only a warning.
   *
   * If `work` fails, the lock's `signal` is aborted before the release, for whatever `work` has left running.
   *
   * A nested block has the same owner, so deadlocks are found. A call is nested if it is made and awaited in the async
   * context of `work`, but not directly in a timer or event handler.
   */
  withLock<T>(locks: Locks, options: LockOptions, work: (lock: Lock) => T | PromiseLike<T>): Promise<T> {
    return this.#withLock(locks, options, this.withLock, true, work);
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

  /**
   * Gives a durable lock back, which any process may have taken. A repeat does nothing.
   *
   * If a block of this thread holds the claim, this aborts its `signal`, and frees the lock when the work has ended, or after
   * 5 seconds. A call from outside the work waits for that.
   */
  async release(claimId: string): Promise<void> {
    const inBlock = Lock.ofBlock(claimId);
    if (inBlock) return inBlock.giveUp("released");
    const { renewer, sidecar } = this.#keeper;
    const cancellations = renewer.whenAllCancelled();
    if (cancellations) await cancellations;
    await sidecar.release(claimPath(claimId));
  }

  /** Who holds the lock now, and how many wait. The read is linearizable. */
  async read(name: string): Promise<LockState> {
    return read(this.#keeper.sidecar, name);
  }

  /** Whether the claim with this fencing token holds the lock now. */
  async verify(name: string, token: number): Promise<boolean> {
    return verify(this.#keeper.sidecar, name, token);
  }

  /** The election whose leader is the holder of the lock `name`. */
  election(name: string): Election {
    return new Election(() => this.#keeper.sidecar, name, {
      lock: (options, callee) => this.#lock(name, options, callee),
      withLock: (options, callee, work) => this.#withLock(name, options, callee, false, work),
    });
  }

  /**
   * Ends the worker thread and the connections now, unless a claim needs them. They also end by themselves when they are idle.
   * No lock and no wait ends, and the client stays usable.
   */
  close(): Promise<void> {
    return this.#lastKeeper.renewer.idle.closeIfUnused();
  }

  /** As `close`. */
  [Symbol.asyncDispose](): Promise<void> {
    return this.close();
  }

  get #keeper(): Keeper {
    if (this.#defaultUrl === undefined) return this.#lastKeeper;
    if (testServers.has(this.#defaultUrl)) return (this.#lastKeeper = keeperOf(this.#defaultUrl));
    this.#hasUsedTestServer ||= testServers.size > 0;
    if (this.#hasUsedTestServer) this.#lastKeeper = keeperOf(testServerUrl());
    return this.#lastKeeper;
  }

  async #lock(locks: Locks, options: LockOptions, callee: Callee): Promise<Lock> {
    checkOptions(options);
    if (options.reentrant) throw new LockError("invalid-request", "only withLock can be reentrant");
    const fields = this.#fields(locks, options, callee);
    return new Lock(this.#keeper, await new Acquisition(this.#keeper, fields, options).run());
  }

  /** Not async: the app must get the very promise of `runLocked`. */
  #withLock<T>(locks: Locks, options: LockOptions, callee: Callee, mayNest: boolean, work: (lock: Lock) => T | PromiseLike<T>): Promise<T> {
    try {
      if (typeof work !== "function") throw new TypeError("withLock takes the locks, the options and a function");
      const fields = this.#fields(locks, options, callee);
      if (options.durable && options.reentrant) throw new LockError("invalid-request", "a durable lock cannot be reentrant");
      const reentry = options.reentrant ? lockSet(locks, options) : undefined;
      return runLocked({ keeper: this.#keeper, fields, options, lockSet: reentry, mayNest }, work);
    } catch (error) {
      return Promise.reject(error);
    }
  }

  #fields(locks: Locks, options: LockOptions, callee: Callee): Record<string, unknown> {
    const fields = fieldsOf(locks, options);
    if (this.#holderInfo) fields.app ??= holderInfo(callee);
    return fields;
  }
}
