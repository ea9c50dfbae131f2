/** Leader election: the holder of a lock leads. */
import type { Callee } from "./caller.js";
import { LockError, LockLost } from "./errors.js";
import type { Lock } from "./lock.js";
import type { LockOptions } from "./options.js";
import { follow, type Holder, read } from "./reads.js";
import type { Sidecar } from "./sidecar.js";

type Acquire = (options: LockOptions, callee: Callee) => Promise<Lock>;

/** One candidate or observer. */
export class Election {
  readonly #sidecar: Sidecar;
  readonly #name: string;
  readonly #acquire: Acquire;
  #term: Lock | undefined;

  /** @internal */
  constructor(sidecar: Sidecar, name: string, acquire: Acquire) {
    this.#sidecar = sidecar;
    this.#name = name;
    this.#acquire = acquire;
  }

  /** Waits until you lead, and publishes `value`, such as your address. You lead until `resign`, or the end of the lock. */
  async campaign(value: string, options: LockOptions = {}): Promise<Lock> {
    if (this.#term?.isHeld) throw new LockError("invalid-request", `this candidate already leads '${this.#name}': resign first`);
    return (this.#term = await this.#acquire({ ...options, waitMs: options.waitMs ?? Infinity, value }, this.campaign));
  }

  /** Lets the next candidate lead. Does nothing if you do not lead. */
  async resign(): Promise<void> {
    await this.#term?.release().catch((error) => {
      if (!(error instanceof LockLost)) throw error;
    });
  }

  /** Who leads now. The read is linearizable. */
  async leader(): Promise<Holder | null> {
    return (await read(this.#sidecar, this.#name)).holders[0] ?? null;
  }

  /** Yields the leader, or null, now and after each change, until `signal` is aborted. Goes on after a restart of the sidecar. */
  async *observe(signal?: AbortSignal): AsyncGenerator<Holder | null, void> {
    let last: string | undefined;
    for await (const [leader] of follow(this.#sidecar, this.#name, signal)) {
      const seen = JSON.stringify([leader?.token, leader?.value]);
      if (seen !== last) yield leader ?? null;
      last = seen;
    }
  }
}
