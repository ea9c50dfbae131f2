/** Keeps the claims of a process: extends their deadlines, binds them again after a restart, and reports losses. */
import { type Claim, type ClaimAnswer, endReason } from "./claim.js";
import { LockLost } from "./errors.js";
import { claimPath, RETRY_MS, Sidecar, TIMER_MAX_MS } from "./sidecar.js";
import { Streams } from "./streams.js";

/** Claim ids in one request. */
const BATCH_MAX = 1000;

interface Renewal {
  safe_for_ms?: Record<string, number>;
  ended?: Record<string, string>;
}

const keepers = new Map<string, Keeper>();

/** All clients of a sidecar share one keeper, with its connections. */
export function keeperOf(url: string, tokenFile: string | undefined): Keeper {
  const key = JSON.stringify([url, tokenFile]);
  const keeper = keepers.get(key) ?? new Keeper(new Sidecar(url, tokenFile));
  keepers.set(key, keeper);
  return keeper;
}

export class Keeper {
  readonly sidecar: Sidecar;
  readonly streams: Streams;
  readonly #bound = new Map<string, Claim>();
  #abandoned: string[] = [];
  #timer: NodeJS.Timeout | undefined;
  #due = Infinity;
  #isRenewing = false;

  constructor(sidecar: Sidecar) {
    this.sidecar = sidecar;
    this.streams = new Streams(sidecar, this);
  }

  /** Call this before the request: the event of a loss can overtake the grant. */
  expect(claim: Claim): void {
    if (!claim.durable) this.#bound.set(claim.id, claim);
  }

  /** Watches the deadline, and extends it unless the claim is durable. */
  keep(claim: Claim): void {
    this.#watch(claim);
    if (claim.durable) return;
    claim.schedule();
    this.#renewBy(claim.due);
  }

  forget(claim: Claim): void {
    clearTimeout(claim.timer);
    if (!claim.durable) this.#bound.delete(claim.id);
  }

  /** Lets a claim end with its lease. Until then, its work has time to stop. */
  abandon(claim: Claim): void {
    if (this.streams.isOpen(claim.id)) {
      setTimeout(() => this.streams.close(claim.id), claim.leaseMs).unref();
    } else if (!claim.durable) {
      this.#abandoned.push(claim.id);
      this.#renewBy(0);
    }
  }

  lose(claim: Claim, reason: string): void {
    if (claim.lost || claim.released) return;
    this.forget(claim);
    claim.report(new LockLost(reason));
    if (reason === "deadline-passed") this.abandon(claim);
  }

  /** Notices a passed deadline without waiting for the timer. */
  check(claim: Claim): void {
    if (performance.now() >= claim.deadline) this.lose(claim, "deadline-passed");
  }

  ended(claimId: string, reason: string): void {
    const claim = this.#bound.get(claimId);
    if (claim) this.lose(claim, reason);
  }

  /** Makes all granted claims due, because their stream has broken. */
  rebind(): void {
    for (const claim of this.#bound.values()) if (claim.due < Infinity) claim.ripe = claim.due = 0;
    if (this.#bound.size) this.#renewBy(0);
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

  #renewBy(due: number): void {
    if (this.#isRenewing || due >= this.#due) return;
    clearTimeout(this.#timer);
    this.#due = due;
    this.#timer = setTimeout(() => void this.#renewDue(), delayUntil(due)).unref();
  }

  async #renewDue(): Promise<void> {
    this.#due = Infinity;
    if (!this.streams.clientId) this.#abandoned = []; // nothing keeps them alive
    if (!this.#bound.size && !this.#abandoned.length) return;
    const now = performance.now();
    const ripe = [...this.#bound.values()].filter((claim) => claim.ripe <= now);
    for (const claim of ripe) claim.schedule(); // before the request, so that a `rebind` during it is not overwritten
    let due: number;
    this.#isRenewing = true;
    try {
      await this.#renew(ripe);
      due = this.#abandoned.length ? 0 : Infinity;
      for (const claim of this.#bound.values()) due = Math.min(due, claim.due);
    } catch {
      for (const claim of ripe) claim.ripe = 0; // the deadlines stand
      due = performance.now() + RETRY_MS;
    }
    this.#isRenewing = false;
    this.#renewBy(due);
  }

  async #renew(claims: Claim[]): Promise<void> {
    const clientId = claims.length ? await this.streams.openForClient() : this.streams.clientId;
    if (!clientId) {
      for (const claim of claims) await this.#renewAlone(claim);
      return;
    }
    for (let start = 0; start < claims.length; start += BATCH_MAX) {
      const ids = claims.slice(start, start + BATCH_MAX).map((claim) => claim.id);
      await this.#send(clientId, { claims: ids.filter((id) => this.#bound.has(id)) });
    }
    const abandon = this.#abandoned.slice(0, BATCH_MAX);
    if (abandon.length) await this.#send(clientId, { abandon });
    this.#abandoned.splice(0, abandon.length);
  }

  async #send(clientId: string, body: Record<string, string[]>): Promise<void> {
    const asked = performance.now();
    try {
      const answer = await this.sidecar.request<Renewal>("POST", `/v1/clients/${clientId}/renew`, { body });
      for (const [id, safeForMs] of Object.entries(answer.safe_for_ms ?? {})) this.#bound.get(id)?.extend(asked, safeForMs);
      for (const [id, reason] of Object.entries(answer.ended ?? {})) this.ended(id, reason);
    } catch (error) {
      if (error instanceof LockLost) this.streams.broke(clientId); // 404
      throw error;
    }
  }

  /** At a sidecar of an earlier release. */
  async #renewAlone(claim: Claim): Promise<void> {
    try {
      // No timeout: once the sidecar has read the request, it takes a closed connection for our death.
      await this.streams.openForClaim(claim.id, Infinity);
      if (!this.#bound.has(claim.id)) return this.abandon(claim);
      const asked = performance.now();
      const answer = await this.sidecar.request<ClaimAnswer>("GET", claimPath(claim.id));
      const reason = endReason(answer);
      if (reason) this.lose(claim, reason);
      else claim.extend(asked, answer.safe_for_ms);
    } catch (error) {
      if (!(error instanceof LockLost)) throw error;
      this.lose(claim, error.reason);
    }
  }
}

const delayUntil = (time: number): number => Math.min(Math.max(Math.ceil(time - performance.now()), 1), TIMER_MAX_MS);
