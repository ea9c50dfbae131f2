/** The cancelled waits that the sidecar may not know of yet. A release that overtook them would give its lock to one of them. */
import { clearTimeout, setTimeout } from "./clock.js";

/** A sidecar answers much sooner, unless it hangs or has no quorum. */
const WAIT_MAX_MS = 250;

export class Cancellations {
  /** By claim id, with the releases that wait for this cancellation and all earlier ones. */
  readonly #pending = new Map<string, (() => void)[]>();
  #lastId = "";

  add(claimId: string): void {
    if (!this.#pending.has(claimId)) this.#pending.set((this.#lastId = claimId), []);
  }

  /** Undefined if no cancellation is on its way. */
  whenSettled(): Promise<void> | undefined {
    const waiting = this.#pending.get(this.#lastId);
    if (!waiting) return undefined;
    return new Promise((resolve) => {
      const timer = setTimeout(resolve, WAIT_MAX_MS);
      waiting.push(() => {
        clearTimeout(timer);
        resolve();
      });
    });
  }

  /** The renewer settles cancellations in their order. */
  settle(claimIds: Iterable<string>): void {
    for (const claimId of claimIds) {
      for (const wake of this.#pending.get(claimId) ?? []) wake();
      this.#pending.delete(claimId);
    }
  }

  settleAll(): void {
    this.settle(this.#pending.keys());
  }
}
