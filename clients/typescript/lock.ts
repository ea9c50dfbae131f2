/** A granted claim as the app sees it. */
import type { Claim } from "./claim.js";
import { cleanUp } from "./cleanup.js";
import { LockLost } from "./errors.js";
import type { Keeper } from "./keeper.js";
import { milliseconds } from "./options.js";
import { claimPath } from "./sidecar.js";

/** A lock that you hold. `await using` it, or call `release`. */
export class Lock {
  /** Identifies the holder. */
  readonly claimId: string;
  /** The fencing token of each lock, by name. */
  readonly tokens: ReadonlyMap<string, number>;
  readonly #keeper: Keeper;
  readonly #claim: Claim;
  #released: Promise<void> | undefined;
  #isHeld = true;

  /** @internal */
  constructor(keeper: Keeper, claim: Claim) {
    this.#keeper = keeper;
    this.#claim = claim;
    this.claimId = claim.id;
    this.tokens = claim.tokens;
    claim.users += 1;
  }

  /** Aborted when the lock is lost, with the LockLost as its reason. `release` does not abort it. */
  get signal(): AbortSignal {
    return this.#claim.signal;
  }

  /** The fencing token. Send it with every access: the resource refuses smaller ones. */
  get token(): number {
    const [token, another] = this.tokens.values();
    if (token === undefined || another !== undefined) throw new TypeError("use tokens: this claim has several locks");
    return token;
  }

  /** The lock is certain until then, in time of `performance.now()`. */
  get deadline(): number {
    return this.#claim.deadline;
  }

  /** @internal */
  get isHeld(): boolean {
    this.#keeper.check(this.#claim);
    return this.#isHeld && !this.#claim.lost;
  }

  /** Throws LockLost unless you are certain to hold the lock now. */
  check(): void {
    if (!this.isHeld) throw this.#claim.lost ?? new LockLost("deadline-passed");
  }

  /**
   * Renews a durable lock for `ttlMs` from now, or for as long as before. All other locks need no renewal.
   * Read `token` again afterwards: it changes if the cluster was restored from a backup.
   */
  async renew(ttlMs?: number): Promise<void> {
    const claim = this.#claim;
    if (claim.lost) throw claim.lost;
    const [asked, body] = [performance.now(), { ttl_ms: milliseconds("ttlMs", ttlMs) }];
    try {
      claim.accept(asked, await this.#keeper.sidecar.request("POST", `${claimPath(claim.id)}/renew`, { body }));
    } catch (error) {
      if (error instanceof LockLost) this.#keeper.lose(claim, error.reason);
      throw error;
    }
    this.#keeper.keep(claim);
  }

  /**
   * Gives the lock back. Rejects with LockLost if you had lost it before. Repeat it if it fails for another reason; else a
   * repeat returns the same promise.
   */
  release(): Promise<void> {
    this.#keeper.check(this.#claim);
    return (this.#released ??= this.#release());
  }

  /** As `release`, but a durable lock stays. */
  async [Symbol.asyncDispose](): Promise<void> {
    if (!this.#claim.durable) await this.release();
  }

  async #release(): Promise<void> {
    const claim = this.#claim;
    if (this.#isHeld) claim.users -= 1;
    this.#isHeld = false;
    if (claim.users === 0) await this.#delete();
    if (claim.lost) throw claim.lost;
  }

  async #delete(): Promise<void> {
    const { sidecar, streams } = this.#keeper;
    const [claim, path] = [this.#claim, claimPath(this.claimId)];
    const headers = claim.asyncRelease ? { prefer: "respond-async" } : undefined;
    claim.released = true;
    this.#keeper.forget(claim);
    try {
      if (claim.lost) await cleanUp(sidecar, path);
      else await sidecar.insist("DELETE", streams.clientId ? `${path}?client=${streams.clientId}` : path, { headers });
      streams.close(claim.id);
    } catch (error) {
      if (error instanceof LockLost) throw error;
      this.#released = undefined;
      if (!claim.durable) {
        // The caller can repeat the release, but the end of a scope does not.
        void cleanUp(sidecar, path);
        this.#keeper.abandon(claim);
      }
      throw error;
    }
  }
}
