/** Leader election: the holder of a lock leads. */
import type { Callee } from "./caller.js";
import { LockError, LockLost } from "./errors.js";
import type { Lock } from "./lock.js";
import { checkOptions, type LockOptions } from "./options.js";
import { follow, type Holder, read } from "./reads.js";
import type { Sidecar } from "./sidecar.js";
import { withLinkedAbort } from "./signals.js";

/** The client's forms for the election's lock. `callee` is the method that the app has called. */
interface Forms {
  lock(options: LockOptions, callee: Callee): Promise<Lock>;
  withLock<T>(options: LockOptions, callee: Callee, work: (lock: Lock) => T | PromiseLike<T>): Promise<T>;
}

/** One campaign, and the lead that follows it. */
interface Candidacy {
  withdrawal: AbortController;
  /** Resolves when the candidate leads, or the campaign has failed. */
  decided: Promise<void>;
  isWaiting: boolean;
  lock?: Lock;
}

/** One candidate or observer. */
export class Election {
  readonly #sidecar: () => Sidecar;
  readonly #name: string;
  readonly #forms: Forms;
  #candidacy: Candidacy | undefined;

  /** @internal */
  constructor(sidecar: () => Sidecar, name: string, forms: Forms) {
    this.#sidecar = sidecar;
    this.#name = name;
    this.#forms = forms;
  }

  /**
   * Waits until you lead, and publishes `value`, such as your address. You lead until `resign`, or the end of the lock.
   * Takes the options of a lock, such as `priority`.
   */
  campaign(value: string, options: LockOptions = {}): Promise<Lock> {
    return this.#stand(value, options, async (stated, elected) => elected(await this.#forms.lock(stated, this.campaign)));
  }

  /**
   * The block form of `campaign`: leads while `work` runs, and ends as `withLock` does. After `resign`, the next candidate
   * leads when `work` has ended, or after 5 seconds.
   */
  async lead<T>(value: string, options: LockOptions, work: (lock: Lock) => T | PromiseLike<T>): Promise<T> {
    if (typeof work !== "function") throw new TypeError("lead takes the value, the options and a function");
    return this.#stand(value, options, (stated, elected) => this.#forms.withLock(stated, this.lead, async (lock) => work(await elected(lock))));
  }

  /**
   * Aborts the lock's `signal`, and lets the next candidate lead. The work of `lead` keeps the lead until it ends, but for at
   * most 5 seconds. A call from outside it waits for that. A campaign that waits fails with the code `campaign-withdrawn`.
   */
  async resign(): Promise<void> {
    const candidacy = this.#candidacy;
    if (candidacy?.isWaiting) {
      candidacy.withdrawal.abort(new LockError("campaign-withdrawn", "the candidate has resigned while it waited"));
      await candidacy.decided;
    }
    await candidacy?.lock?.giveUp("resigned").catch((error) => {
      if (!(error instanceof LockLost)) throw error;
    });
  }

  /** Who leads now. The read is linearizable. */
  async leader(): Promise<Holder | null> {
    return (await read(this.#sidecar(), this.#name)).holders[0] ?? null;
  }

  /** Yields the leader, or null, now and after each change, until `signal` is aborted. Goes on after a restart of the sidecar. */
  async *observe(signal?: AbortSignal): AsyncGenerator<Holder | null, void> {
    let last: string | undefined;
    for await (const [leader] of follow(this.#sidecar(), this.#name, signal)) {
      const seen = JSON.stringify([leader?.token, leader?.value]);
      if (seen !== last) yield leader ?? null;
      last = seen;
    }
  }

  /** `form` takes the lock, and passes it through `elected` before the app gets it. */
  async #stand<T>(
    value: string,
    options: LockOptions,
    form: (stated: LockOptions, elected: (lock: Lock) => Promise<Lock>) => Promise<T>,
  ): Promise<T> {
    checkOptions(options);
    if (options.reentrant) throw new LockError("invalid-request", "only withLock can be reentrant");
    if (this.#candidacy?.isWaiting || this.#candidacy?.lock?.isHeld) {
      throw new LockError("invalid-request", `this candidate already leads '${this.#name}', or waits to: resign first`);
    }
    let resolve = () => {};
    const candidacy: Candidacy = { withdrawal: new AbortController(), decided: new Promise((it) => (resolve = it)), isWaiting: true };
    const decide = () => {
      candidacy.isWaiting = false;
      resolve();
    };
    const elected = async (lock: Lock) => {
      if (candidacy.withdrawal.signal.aborted) {
        await lock.release().catch(() => {}); // the withdrawal has met the grant
        throw candidacy.withdrawal.signal.reason;
      }
      candidacy.lock = lock;
      decide();
      return lock;
    };
    this.#candidacy = candidacy;
    try {
      const stated = { ...options, waitMs: options.waitMs ?? Infinity, value, candidate: true };
      return await withLinkedAbort(candidacy.withdrawal, options.signal, (signal) => form({ ...stated, signal }, elected));
    } finally {
      decide();
    }
  }
}
