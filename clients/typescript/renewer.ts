/**
 * Owns the streams to one sidecar, renews the claims of a table, and binds them again after a restart. Runs in a worker
 * thread if there is one, so it shares nothing with the app but the table, commands and reports.
 */
import type { Reply } from "./answer.js";
import { AWAITS_OUTCOME, type Row, TableReader } from "./claim-table.js";
import { clearTimeout, monotonic, setTimeout } from "./clock.js";
import { LockLost, type PlainError, toPlain } from "./errors.js";
import { delayUntil, RETRY_MS, type Sidecar } from "./sidecar.js";
import { type Outcome, Streams } from "./streams.js";

/** Claim ids in one request. */
const BATCH_MAX = 1000;
/** Most short locks are gone by then. A tenth of the shortest lease. */
const SCAN_DELAY_MS = 50;

export type Command =
  | { kind: "scan"; words: Int32Array }
  /** Opens the stream unless it is open, and reports `opened`. */
  | { kind: "open" }
  | { kind: "close"; clientId: string }
  | { kind: "retire"; clientId: string }
  | { kind: "rebind" }
  /** Lets a granted claim end with its lease, and cancels the wait for an outcome. */
  | { kind: "abandon"; claimId: string }
  /** A release waits for the `abandon` commands so far. */
  | { kind: "hurry" };

export type Report =
  | { kind: "opened"; error?: PlainError }
  | { kind: "stream"; clientId: string; sendsOutcomes: boolean }
  /** The stream stays open until a `close`. */
  | { kind: "retired"; clientId: string }
  | { kind: "broke"; clientId: string; cause: string }
  /** The body is text, which passes between threads faster than objects. */
  | ({ kind: "outcome"; clientId: string; requestId: string } & Reply)
  /** The sidecar knows of these `abandon` commands, or their stream is gone. */
  | { kind: "abandoned"; claimIds: string[] }
  | { kind: "extended"; asked: number; safeForMs: Record<string, number> }
  | { kind: "ended"; claimId: string; reason: string };

interface Renewal {
  safe_for_ms?: Record<string, number>;
  ended?: Record<string, string>;
}

/** When to renew one claim. */
class Schedule {
  readonly id: string;
  leaseMs = 0;
  hasEnded = false;
  /** The claim must be renewed at `due`. From `ripe` on, it joins the request for another one. */
  due = Infinity;
  ripe = Infinity;
  #deadline = 0;
  #awaitsOutcome = false;
  /** The app may report its 202 only after the stream has brought the grant. */
  #hasOutcome = false;

  constructor(id: string) {
    this.id = id;
  }

  get isGranted(): boolean {
    return this.#deadline > 0;
  }

  get needsRenewals(): boolean {
    return !this.hasEnded && (!this.#awaitsOutcome || this.#hasOutcome);
  }

  /** Never puts a renewal off. */
  update({ leaseMs, safeForMs }: Row): void {
    const { due, ripe } = this;
    this.leaseMs = leaseMs;
    this.#awaitsOutcome = safeForMs === AWAITS_OUTCOME;
    this.extend(monotonic(), safeForMs);
    this.plan();
    this.due = Math.min(this.due, due);
    this.ripe = Math.min(this.ripe, ripe);
  }

  /** The stream has brought the grant. If the app has not read it yet, a renewal finds out how long the lease is. */
  noteGrant(): void {
    this.#hasOutcome = true;
    if (!this.isGranted) this.ripe = this.due = 0;
  }

  extend(asked: number, safeForMs = 0): void {
    if (safeForMs > 0) this.#deadline = Math.max(this.#deadline, asked + safeForMs);
  }

  plan(): void {
    const now = monotonic();
    const pause = Math.max((this.isGranted ? this.#deadline - now : this.leaseMs) / 3, RETRY_MS);
    this.ripe = now + pause / 2;
    this.due = now + pause;
  }
}

export class Renewer {
  readonly #sidecar: Sidecar;
  readonly #streams: Streams;
  readonly #report: (report: Report) => void;
  readonly #table = new TableReader();
  /** By the row of the table. */
  readonly #schedules = new Map<number, Schedule>();
  /** The claims whose grant has come on a stream, until `#noteGrants`. */
  readonly #granted = new Set<string>();
  #abandoned: string[] = [];
  #timer: NodeJS.Timeout | undefined;
  #due = Infinity;
  /** When `#abandoned` may be sent next. Steady cancellations share requests. */
  #abandonAt = 0;
  #isRenewing = false;
  #isStopped = false;

  /** With `requireRenewals`, the sidecar ends a claim that is not renewed within its lease. */
  constructor(sidecar: Sidecar, requireRenewals: boolean, report: (report: Report) => void) {
    this.#sidecar = sidecar;
    this.#report = report;
    this.#streams = new Streams(sidecar, requireRenewals, {
      opened: (clientId, sendsOutcomes) => report({ kind: "stream", clientId, sendsOutcomes }),
      retired: (clientId) => this.#replaceStream({ kind: "retired", clientId }),
      broke: (clientId, cause) => this.#replaceStream({ kind: "broke", clientId, cause }),
      ended: (claimId, reason) => report({ kind: "ended", claimId, reason }),
      outcome: (clientId, outcome) => this.#passOn(clientId, outcome),
    });
  }

  handle(command: Command): void {
    switch (command.kind) {
      case "scan":
        return this.#scanSoon(command.words);
      case "open":
        return void this.#open();
      case "close":
        return this.#streams.close(command.clientId);
      case "retire":
        return this.#streams.retire(command.clientId);
      case "rebind":
        return this.#rebind();
      case "abandon":
        this.#abandoned.push(command.claimId);
        return this.#renewBy(this.#abandonAt);
      case "hurry":
        this.#abandonAt = 0;
        return this.#renewBy(0);
    }
  }

  /** Final. The sidecar ends all claims of this renewer. */
  stop(): void {
    this.#isStopped = true;
    clearTimeout(this.#timer);
    this.#streams.stop();
    this.#sidecar.closeIdle();
  }

  async #open(): Promise<void> {
    const error = await this.#streams.open().then(() => undefined, toPlain);
    this.#report({ kind: "opened", error });
  }

  #replaceStream(report: Report): void {
    this.#report(report);
    this.#rebind();
  }

  #passOn(clientId: string, { request_id: requestId, status, body = {} }: Outcome): void {
    this.#report({ kind: "outcome", clientId, requestId, status, text: JSON.stringify(body) });
    if (status >= 300 || !body?.claim_id) return;
    if (!this.#granted.size) setTimeout(() => this.#noteGrants(), SCAN_DELAY_MS).unref();
    this.#granted.add(body.claim_id);
  }

  /** The lease begins with the grant, which a busy event loop reads much later. */
  #noteGrants(): void {
    this.#scan();
    for (const claim of this.#schedules.values()) {
      if (!this.#granted.has(claim.id)) continue;
      claim.noteGrant();
      this.#renewBy(claim.due);
    }
    this.#granted.clear();
  }

  #scanSoon(words: Int32Array): void {
    this.#table.words = words;
    setTimeout(() => {
      this.#table.acknowledge();
      this.#scan();
    }, SCAN_DELAY_MS).unref();
  }

  #scan(): void {
    for (const [row, claim] of this.#table.changes()) {
      const known = this.#schedules.get(row);
      if (known && known.id !== claim?.id) known.hasEnded = true;
      if (!claim) {
        this.#schedules.delete(row);
        continue;
      }
      const schedule = known?.id === claim.id ? known : new Schedule(claim.id);
      this.#schedules.set(row, schedule);
      schedule.update(claim);
      if (schedule.needsRenewals) this.#renewBy(schedule.due);
    }
  }

  #live(): Schedule[] {
    return [...this.#schedules.values()].filter((claim) => claim.needsRenewals);
  }

  /** Makes all claims due, because their stream has broken. */
  #rebind(): void {
    this.#scan();
    for (const claim of this.#live()) claim.ripe = claim.due = 0;
    this.#renewBy(0);
  }

  #renewBy(due: number): void {
    if (this.#isStopped || this.#isRenewing || due >= this.#due) return;
    clearTimeout(this.#timer);
    this.#due = due;
    this.#timer = setTimeout(() => void this.#renewDue(), delayUntil(due)).unref();
  }

  async #renewDue(): Promise<void> {
    this.#due = Infinity;
    this.#isRenewing = true;
    this.#scan();
    if (!this.#streams.clientId) this.#settleAbandoned(Infinity); // nothing keeps them alive
    const now = monotonic();
    this.#abandonAt = this.#abandoned.length > BATCH_MAX ? 0 : now + RETRY_MS;
    const ripe = this.#live().filter((claim) => claim.ripe <= now);
    for (const claim of ripe) claim.plan(); // before the request, so that a `rebind` during it is not overwritten
    let due: number;
    try {
      await this.#renew(ripe);
      due = this.#abandoned.length ? this.#abandonAt : Infinity;
      for (const claim of this.#live()) due = Math.min(due, claim.due);
    } catch {
      for (const claim of ripe) claim.ripe = 0; // the deadlines stand
      due = monotonic() + RETRY_MS;
    }
    this.#isRenewing = false;
    this.#renewBy(due);
  }

  #settleAbandoned(count: number): void {
    const claimIds = this.#abandoned.splice(0, count);
    if (claimIds.length) this.#report({ kind: "abandoned", claimIds });
  }

  async #renew(claims: Schedule[]): Promise<void> {
    const [granted, waiting] = [claims.filter((claim) => claim.isGranted), claims.filter((claim) => !claim.isGranted)];
    const clientId = granted.length ? await this.#streams.open() : this.#streams.clientId;
    if (!clientId) return;
    await this.#renewAll(clientId, granted, true);
    const abandon = this.#abandoned.slice(0, BATCH_MAX);
    if (abandon.length) await this.#send(clientId, { abandon });
    this.#settleAbandoned(abandon.length);
    // These may have a grant that the app has not read yet.
    await this.#renewAll(clientId, waiting, false);
  }

  async #renewAll(clientId: string, claims: Schedule[], areGranted: boolean): Promise<void> {
    for (let start = 0; start < claims.length; start += BATCH_MAX) {
      this.#scan(); // a renewal would bind a claim again that the app has given up meanwhile
      const batch = claims.slice(start, start + BATCH_MAX).filter((claim) => !claim.hasEnded);
      const asked = monotonic();
      const { safe_for_ms: safeForMs = {}, ended = {} } = await this.#send(clientId, { claims: batch.map((claim) => claim.id) });
      if (Object.values(safeForMs).some(Boolean)) this.#report({ kind: "extended", asked, safeForMs });
      for (const claim of batch) {
        claim.extend(asked, safeForMs[claim.id]);
        // The sidecar may not have the request of a waiting claim yet.
        if (areGranted && ended[claim.id]) this.#lose(claim, ended[claim.id]);
      }
    }
  }

  async #send(clientId: string, body: Record<string, string[]>): Promise<Renewal> {
    try {
      return await this.#sidecar.request<Renewal>("POST", `/v1/clients/${clientId}/renew`, { body });
    } catch (error) {
      if (error instanceof LockLost) this.#streams.retire(clientId); // 404
      throw error;
    }
  }

  #lose(claim: Schedule, reason: string): void {
    claim.hasEnded = true;
    this.#report({ kind: "ended", claimId: claim.id, reason });
  }
}
