/** A lock object without a server. */
import { Claim } from "./claim.js";
import { LockLost } from "./errors.js";
import { keeperOf } from "./keeper.js";
import { Lock } from "./lock.js";

/** For mocks of a client: a lock that is held until its release or `lose`. */
export class FakeLock extends Lock {
  readonly #claim: Claim;

  /** Takes the fencing token of each lock, by name. */
  constructor(tokens: Record<string, number>) {
    const claim = new Claim("fake", false);
    claim.deadline = Infinity;
    for (const [name, token] of Object.entries(tokens)) claim.tokens.set(name, token);
    super(keeperOf("unix:/dev/null"), claim);
    this.#claim = claim;
  }

  /** Reports a loss with the reason `broken`. */
  lose(): void {
    if (!this.#claim.released && !this.#claim.lost) this.#claim.report(new LockLost("broken"));
  }

  override check(): void {
    super.check();
    if (this.#claim.released) throw new LockLost("released");
  }

  override async renew(): Promise<void> {
    this.check();
  }

  override async release(): Promise<void> {
    this.#claim.released = true;
    if (this.#claim.lost) throw this.#claim.lost;
  }

  override [Symbol.asyncDispose](): Promise<void> {
    return this.release();
  }
}
