/** Keeps the claims of a process: has them renewed, watches their deadlines, and reports losses. */
import type { Claim } from "./claim.js";
import { AWAITS_OUTCOME } from "./claim-table.js";
import { clearTimeout, monotonic, setImmediate, setTimeout } from "./clock.js";
import { LockLost } from "./errors.js";
import { RenewerLink } from "./renewer-link.js";
import { RetiredStreams } from "./retired.js";
import { type Credentials, delayUntil, Sidecar } from "./sidecar.js";

/** Only the grant shows the lease, which a policy may set. Until then, a claim is renewed as if its lease were at most this. */
const ASSUMED_LEASE_MS = 3_000;
const assumedLeaseMs = (ttlMs: number): number => (ttlMs > 0 ? Math.min(ttlMs, ASSUMED_LEASE_MS) : ASSUMED_LEASE_MS);

const keepers = new Map<string, Keeper>();

/** All clients of a sidecar share one keeper, with its connections. */
export function keeperOf(url: string, credentials: Credentials = {}): Keeper {
  const key = JSON.stringify([url, credentials.tokenFile || "", credentials.apiToken || "", credentials.caFile || ""]);
  let keeper = keepers.get(key);
  if (keeper) return keeper;
  keepers.set(key, (keeper = new Keeper(new Sidecar(url, credentials))));
  if (keeper.sidecar.ignoresPath) process.emitWarning(`the path in the sidecar's address ${url} is ignored: remove it`, "SidelockWarning");
  return keeper;
}

export class Keeper {
  readonly sidecar: Sidecar;
  readonly renewer: RenewerLink;
  readonly #bound = new Map<string, Claim>();
  readonly #retired: RetiredStreams;

  constructor(sidecar: Sidecar) {
    this.sidecar = sidecar;
    this.renewer = new RenewerLink(sidecar, {
      extended: (claimId, asked, safeForMs) => this.#bound.get(claimId)?.extend(asked, safeForMs),
      ended: (claimId, lost) => this.#ended(claimId, lost),
      retired: (stream) => this.#retired.add(stream, this.#bound.values()),
    });
    this.#retired = new RetiredStreams(this.renewer, (claim) => this.#bound.has(claim.id));
  }

  /** Call this before the request: the event of a loss can overtake the grant, and the event loop may be busy at the grant. */
  expect(claim: Claim, ttlMs: number): void {
    if (claim.durable) return;
    this.#bound.set(claim.id, claim);
    this.#retired.expect(claim);
    this.renewer.table.set({ id: claim.id, leaseMs: assumedLeaseMs(ttlMs), safeForMs: 0 });
  }

  /** Call this after a 202, so that a resting waiter costs the sidecar no renewals. */
  expectOutcome(claim: Claim, ttlMs: number): void {
    if (this.#bound.has(claim.id)) this.renewer.table.set({ id: claim.id, leaseMs: assumedLeaseMs(ttlMs), safeForMs: AWAITS_OUTCOME });
  }

  /** Watches the deadline, and has it extended unless the claim is durable. */
  keep(claim: Claim): void {
    this.#watch(claim);
    if (!this.#bound.has(claim.id)) return;
    const safeForMs = Math.max(claim.deadline - monotonic(), 1);
    this.renewer.table.set({ id: claim.id, leaseMs: claim.leaseMs || ASSUMED_LEASE_MS, safeForMs });
  }

  forget(claim: Claim): void {
    clearTimeout(claim.timer);
    if (claim.durable) return;
    this.#bound.delete(claim.id);
    this.renewer.table.delete(claim.id);
  }

  /** Lets a claim end with its lease. Until then, its work has time to stop. */
  abandon(claim: Claim): void {
    if (claim.durable) return;
    this.renewer.idle.keepFor(claim.leaseMs);
    this.renewer.send({ kind: "abandon", claimId: claim.id });
  }

  lose(claim: Claim, lost: LockLost): void {
    if (claim.lost || claim.released) return;
    this.forget(claim);
    claim.report(lost);
    // `not-found` can come from a new sidecar, while the old one still has the claim.
    if (lost.reason === "deadline-passed" || lost.reason === "not-found") this.abandon(claim);
    this.renewer.idle.unpin(claim);
  }

  /** Notices a loss without waiting for the event loop. */
  check(claim: Claim): void {
    this.renewer.catchUp();
    if (claim.ended) this.lose(claim, claim.ended);
    else if (monotonic() >= claim.deadline) this.lose(claim, new LockLost("deadline-passed"));
  }

  #ended(claimId: string, lost: LockLost): void {
    const claim = this.#bound.get(claimId);
    if (!claim) return;
    claim.ended ??= lost;
    // Not at once: this may be the `check` of another lock, in whose block the listeners would then run.
    setImmediate(() => this.check(claim));
  }

  #watch(claim: Claim): void {
    clearTimeout(claim.timer);
    if (claim.lost || claim.released) return;
    claim.timer = setTimeout(() => {
      this.check(claim);
      this.#watch(claim);
    }, delayUntil(claim.deadline));
    if (claim.durable) claim.timer.unref(); // a durable lock does not need this process
  }
}
