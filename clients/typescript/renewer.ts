/**
 * Owns the streams to one sidecar, renews the claims of a table, and binds them again after a restart. Runs in a worker
 * thread if there is one, so it shares nothing with the app but the table, commands and reports.
 */
import { type ClaimAnswer, endReason } from "./claim.js";
import { type Row, TableReader } from "./claim-table.js";
import { clearTimeout, monotonic, setTimeout } from "./clock.js";
import { LockLost, type PlainError, toPlain } from "./errors.js";
import { claimPath, delayUntil, RETRY_MS, type Sidecar } from "./sidecar.js";
import { Streams } from "./streams.js";

/** Claim ids in one request. */
const BATCH_MAX = 1000;
/** Most short locks are gone by then. A tenth of the shortest lease. */
const SCAN_DELAY_MS = 50;

export type Command =
  | { kind: "scan"; words: Int32Array }
  /** Opens the stream of the claim, or else that of the client, and reports `opened`. */
  | { kind: "open"; call: number; claimId?: string }
  | { kind: "close"; streamId: string }
  | { kind: "retire"; clientId: string }
  | { kind: "rebind" }
  | { kind: "abandon"; claimId: string; leaseMs: number };

export type Report =
  | { kind: "opened"; call: number; clientId?: string; error?: PlainError }
  | { kind: "stream"; clientId: string | undefined }
  /** The stream stays open until a `close`. */
  | { kind: "retired"; clientId: string }
  | { kind: "extended"; asked: number; safeForMs: Record<string, number> }
  | { kind: "ended"; claimId: string; reason: string; problem?: Record<string, unknown> };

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

  constructor(id: string) {
    this.id = id;
  }

  get isGranted(): boolean {
    return this.#deadline > 0;
  }

  /** Never puts a renewal off. */
  update({ leaseMs, safeForMs }: Row): void {
    const { due, ripe } = this;
    this.leaseMs = leaseMs;
    this.extend(monotonic(), safeForMs);
    this.plan();
    this.due = Math.min(this.due, due);
    this.ripe = Math.min(this.ripe, ripe);
  }

  extend(asked: number, safeForMs = 0): void {
    if (safeForMs) this.#deadline = Math.max(this.#deadline, asked + safeForMs);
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
  #abandoned: string[] = [];
  #timer: NodeJS.Timeout | undefined;
  #due = Infinity;
  #isRenewing = false;
  #isStopped = false;

  /** With `requireRenewals`, the sidecar ends a claim that is not renewed within its lease. */
  constructor(sidecar: Sidecar, requireRenewals: boolean, report: (report: Report) => void) {
    this.#sidecar = sidecar;
    this.#report = report;
    this.#streams = new Streams(sidecar, requireRenewals, {
      changed: (clientId) => report({ kind: "stream", clientId }),
      retired: (clientId) => report({ kind: "retired", clientId }),
      ended: (claimId, reason) => report({ kind: "ended", claimId, reason }),
      rebind: () => this.#rebind(),
    });
  }

  handle(command: Command): void {
    switch (command.kind) {
      case "scan":
        return this.#scanSoon(command.words);
      case "open":
        return void this.#open(command.call, command.claimId);
      case "close":
        return this.#streams.close(command.streamId);
      case "retire":
        return this.#streams.retire(command.clientId);
      case "rebind":
        return this.#rebind();
      case "abandon":
        return this.#abandon(command.claimId, command.leaseMs);
    }
  }

  /** Final. The sidecar ends all claims of this renewer. */
  stop(): void {
    this.#isStopped = true;
    clearTimeout(this.#timer);
    this.#streams.stop();
    this.#sidecar.closeIdle();
  }

  async #open(call: number, claimId: string | undefined): Promise<void> {
    try {
      if (claimId) await this.#streams.openForClaim(claimId);
      this.#report({ kind: "opened", call, clientId: claimId ? undefined : await this.#streams.openForClient() });
    } catch (error) {
      this.#report({ kind: "opened", call, error: toPlain(error) });
    }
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
      this.#renewBy(schedule.due);
    }
  }

  #live(): Schedule[] {
    return [...this.#schedules.values()].filter((claim) => !claim.hasEnded);
  }

  #abandon(claimId: string, leaseMs: number): void {
    if (this.#streams.isOpen(claimId)) {
      setTimeout(() => this.#streams.close(claimId), leaseMs).unref();
    } else {
      this.#abandoned.push(claimId);
      this.#renewBy(0);
    }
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
    if (!this.#streams.clientId) this.#abandoned = []; // nothing keeps them alive
    const now = monotonic();
    const ripe = this.#live().filter((claim) => claim.ripe <= now);
    for (const claim of ripe) claim.plan(); // before the request, so that a `rebind` during it is not overwritten
    let due: number;
    try {
      await this.#renew(ripe);
      due = this.#abandoned.length ? 0 : Infinity;
      for (const claim of this.#live()) due = Math.min(due, claim.due);
    } catch {
      for (const claim of ripe) claim.ripe = 0; // the deadlines stand
      due = monotonic() + RETRY_MS;
    }
    this.#isRenewing = false;
    this.#renewBy(due);
  }

  async #renew(claims: Schedule[]): Promise<void> {
    const [granted, waiting] = [claims.filter((claim) => claim.isGranted), claims.filter((claim) => !claim.isGranted)];
    const clientId = granted.length ? await this.#streams.openForClient() : this.#streams.clientId;
    if (!clientId) {
      for (const claim of granted) await this.#renewAlone(claim);
      return;
    }
    await this.#renewAll(clientId, granted, true);
    const abandon = this.#abandoned.slice(0, BATCH_MAX);
    if (abandon.length) await this.#send(clientId, { abandon });
    this.#abandoned.splice(0, abandon.length);
    // The lease begins with the grant, which a busy event loop reads much later.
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

  /** At a sidecar of an earlier release. */
  async #renewAlone(claim: Schedule): Promise<void> {
    try {
      if (!this.#streams.isOpen(claim.id)) {
        // No timeout: once the sidecar has read the request, it takes a closed connection for our death.
        await this.#streams.openForClaim(claim.id, Infinity);
        this.#scan();
        if (claim.hasEnded) return this.#abandon(claim.id, claim.leaseMs);
      }
      const asked = monotonic();
      const answer = await this.#sidecar.request<ClaimAnswer>("GET", claimPath(claim.id));
      const reason = endReason(answer);
      if (reason) return this.#lose(claim, reason);
      claim.extend(asked, answer.safe_for_ms);
      this.#report({ kind: "extended", asked, safeForMs: { [claim.id]: answer.safe_for_ms ?? 0 } });
    } catch (error) {
      if (!(error instanceof LockLost)) throw error;
      this.#lose(claim, error.reason, error.problem);
    }
  }

  #lose(claim: Schedule, reason: string, problem?: Record<string, unknown>): void {
    claim.hasEnded = true;
    this.#report({ kind: "ended", claimId: claim.id, reason, problem });
  }
}
