/** The requests from a claim to its grant. */
import type { Reply } from "./answer.js";
import { traceHeaders } from "./caller.js";
import { Claim, newId } from "./claim.js";
import { withdraw } from "./cleanup.js";
import { monotonic, sleep } from "./clock.js";
import { LockError, LockLost, NoAnswer } from "./errors.js";
import type { Keeper } from "./keeper.js";
import { lockNames, type LockOptions } from "./options.js";
import { FINAL_CODES, isOutage, Outage } from "./outage.js";
import type { ClientStream } from "./outcomes.js";
import { ANSWER_MAX_MS, claimPath, RETRY_MS } from "./sidecar.js";
import { onAbort, withLinkedAbort } from "./signals.js";
import { endedTestServers, testServers } from "./test-servers.js";

/** Of one request; the client times a longer wait itself. */
const WAIT_MAX_MS = 3_600_000;
/** After the end of the wait, until the sidecar counts as hanging. */
const SLACK_MS = 10_000;
/** For a response that does not wait for the lock, until its connection counts as dead. */
const ACCEPT_MAX_MS = 15_000;

export class Acquisition {
  readonly #keeper: Keeper;
  readonly #fields: Record<string, unknown>;
  readonly #asyncRelease: boolean;
  readonly #preferences: string[];
  readonly #headers: Record<string, string> | undefined;
  readonly #waitUntil: number;
  readonly #outage = new Outage();
  #signal: AbortSignal | undefined;
  #claim: Claim;
  #waitMs: number;
  #mayExist = false;
  #mayWaitOnStream = false;
  /** In the last attempt. */
  #wasSent = false;
  /** The last claim whose wait was cancelled. */
  #cancelled: Claim | undefined;
  /** When the last PUT was sent. */
  #asked = 0;

  constructor(keeper: Keeper, fields: Record<string, unknown>, options: LockOptions) {
    this.#keeper = keeper;
    this.#fields = fields;
    this.#headers = traceHeaders();
    this.#preferences = options.candidate ? ["candidate"] : [];
    this.#signal = options.signal;
    this.#asyncRelease = Boolean(options.asyncRelease);
    this.#claim = new Claim(newId(), Boolean(fields.durable));
    this.#waitMs = Number(fields.wait_ms ?? 0);
    this.#waitUntil = monotonic() + this.#waitMs;
  }

  /** If this rejects, nobody has the lock. */
  run(): Promise<Claim> {
    const waits = testServers.get(this.#keeper.sidecar.url)?.waits;
    if (!waits) return this.#run();
    const controller = new AbortController();
    const fail = () => controller.abort(new LockError("draining", "the test has ended while this call waited"));
    waits.add(fail);
    return withLinkedAbort(controller, this.#signal, (signal) => {
      this.#signal = signal;
      return this.#run().finally(() => waits.delete(fail));
    });
  }

  async #run(): Promise<Claim> {
    const { idle, cancellations } = this.#keeper.renewer;
    const locks = lockNames(this.#fields);
    const endWait = this.#waitMs > 0 ? cancellations.beginWait(locks, this.#signal) : undefined;
    idle.pin(this);
    try {
      const pause = endWait ? cancellations.whenResumed(locks) : cancellations.whenTriesResume(this.#keeper.renewer.whenCancelled(locks));
      if (pause) await pause;
      const claim = await this.#repeatAttempts();
      if (!claim.durable && !claim.lost) idle.pin(claim);
      return claim;
    } catch (error) {
      await this.#withdraw();
      this.#signal?.throwIfAborted();
      throw this.#forCaller(error);
    } finally {
      endWait?.();
      idle.unpin(this);
    }
  }

  async #repeatAttempts(): Promise<Claim> {
    for (;;) {
      const existed = this.#mayExist;
      try {
        return await this.#attempt();
      } catch (error) {
        if (this.#signal?.aborted || !(error instanceof LockError)) throw error;
        await unlessAborted(sleep(await this.#prepareRepeat(error, existed)), this.#signal);
      }
      if (this.#claim.lost ?? this.#claim.ended) await this.#replaceClaim();
      this.#shortenWait();
    }
  }

  #shortenWait(): void {
    if (this.#waitMs > 0) this.#waitMs = Math.max(Math.round(this.#waitUntil - monotonic()), 1);
  }

  async #attempt(): Promise<Claim> {
    const { sidecar, renewer } = this.#keeper;
    const [claim, signal] = [this.#claim, this.#signal];
    signal?.throwIfAborted();
    this.#wasSent = false;
    // The renewer keeps a grant alive, so its waiters could fill the sidecar for good. A full sidecar admits no PUT, but a renewal.
    const wasGranted = claim.tokens.size > 0 && !claim.durable;
    if (!wasGranted) {
      let reply = await this.#requestOnStream();
      // A load balancer may have chosen a sidecar without our stream, and any sidecar can serve a durable claim.
      if (claim.durable && reply.status === 404) reply = await this.#put(undefined, this.#timeoutMs);
      claim.accept(this.#asked, sidecar.bodyOf(reply));
    }
    if (wasGranted || claim.isEarly(this.#asked, monotonic())) {
      await sidecar.gate("deadline").pass({ timeoutMs: ANSWER_MAX_MS, signal }, (timeoutMs) => this.#refreshDeadline(timeoutMs));
    }
    signal?.throwIfAborted();
    claim.asyncRelease = this.#asyncRelease;
    this.#keeper.keep(claim);
    renewer.catchUp();
    if (!claim.durable && renewer.stream?.clientId !== claim.clientId) renewer.send({ kind: "rebind" });
    return claim;
  }

  /** The response to the claim, from its connection or from the stream. */
  async #requestOnStream(): Promise<Reply> {
    const { sidecar, renewer } = this.#keeper;
    const signal = this.#signal;
    let expected: { stream: ClientStream; requestId: string } | undefined;
    let stopListening: (() => void) | undefined;
    try {
      const [stream, reply] = await sidecar.gate("claim").pass({ timeoutMs: this.#timeoutMs, signal }, async (timeoutMs) => {
        const stream = renewer.stream ?? (await unlessAborted(renewer.open(), signal));
        // The sidecar refuses the preference for a claim with `queue`.
        if (stream.sendsOutcomes && !this.#fields.queue) expected = { stream, requestId: stream.expect() };
        else if (this.#waitMs > 0) return [stream, undefined]; // this request blocks, so it must not occupy a slot
        return [stream, await this.#put(stream, Math.min(timeoutMs, ACCEPT_MAX_MS), expected?.requestId)];
      });
      if (!reply) return await this.#put(stream, this.#timeoutMs);
      if (!expected || reply.status !== 202) return reply;
      this.#keeper.expectOutcome(this.#claim, Number(this.#fields.ttl_ms));
      // Before `abort` returns, because the app may release the lock next.
      stopListening = signal && onAbort(signal, () => this.#cancelWait(true));
      return await stream.outcome(expected.requestId, { timeoutMs: this.#timeoutMs, signal });
    } catch (error) {
      this.#mayWaitOnStream ||= expected !== undefined;
      throw error;
    } finally {
      stopListening?.();
      expected?.stream.forget(expected.requestId);
    }
  }

  #put(stream: ClientStream | undefined, timeoutMs: number, requestId?: string): Promise<Reply> {
    const claim = this.#claim;
    claim.clientId = stream?.clientId;
    this.#keeper.expect(claim, Number(this.#fields.ttl_ms));
    this.#shortenWait();
    const onStream = requestId ? [`stream-outcome=${requestId}`, `claim-connections=${this.#keeper.sidecar.gate("claim").limit}`] : [];
    const prefer = [...this.#preferences, ...onStream].join(", ");
    const call = { body: this.#body(), headers: prefer ? { ...this.#headers, prefer } : this.#headers, timeoutMs, signal: this.#signal };
    this.#mayExist = this.#wasSent = true;
    this.#asked = monotonic();
    return this.#keeper.sidecar.exchange("PUT", claimPath(claim.id) + (stream ? `?client=${stream.clientId}` : ""), call);
  }

  /**
   * The safe time counts from the grant, and after a wait nobody knows when that was. A full sidecar of an earlier release admits
   * only a renewal. For a durable claim that costs a commit, so a read comes first.
   */
  async #refreshDeadline(timeoutMs: number): Promise<void> {
    const { sidecar } = this.#keeper;
    const [claim, signal, path, asked] = [this.#claim, this.#signal, claimPath(this.#claim.id), monotonic()];
    if (claim.durable) {
      try {
        claim.accept(asked, await sidecar.request("GET", path, { timeoutMs, signal }));
        if (claim.deadline > asked) return; // else the sidecar has restarted since the grant
      } catch (error) {
        if (error instanceof LockLost) throw error;
      }
    }
    claim.accept(monotonic(), await sidecar.request("POST", `${path}/renew`, { body: {}, timeoutMs, signal }));
  }

  get #isLong(): boolean {
    return this.#waitMs > WAIT_MAX_MS;
  }

  /** Until the response to a PUT is overdue. */
  get #timeoutMs(): number {
    return this.#isLong ? this.#waitMs : (this.#waitMs > 0 ? this.#waitMs : 0) + SLACK_MS;
  }

  #body(): Record<string, unknown> {
    if (this.#isLong) return { ...this.#fields, wait_ms: undefined, wait_forever: true };
    return this.#waitMs > 0 ? { ...this.#fields, wait_ms: this.#waitMs } : this.#fields;
  }

  /** Returns the pause, or throws the error if a repeat is of no use. `existed` is `#mayExist` from before the attempt. */
  async #prepareRepeat(error: LockError, existed: boolean): Promise<number> {
    // A test server does not come back.
    if (error instanceof NoAnswer && !this.#wasSent && endedTestServers.has(this.#keeper.sidecar.url)) throw error;
    // A sidecar without a state directory cannot resume a durable claim.
    if (error.code === "claim-conflict" && existed) {
      await this.#replaceClaim();
      return RETRY_MS;
    }
    const [wasGranted, hasEnded] = [this.#claim.tokens.size > 0, error instanceof LockLost];
    const isFinal = FINAL_CODES.includes(error.code) && !this.#claim.durable;
    if (!wasGranted && (isFinal || (!hasEnded && Number(error.problem.status) < 500 && !isOutage(error)))) this.#mayExist = existed;
    const streamIsGone = error instanceof LockLost && error.reason === "not-found" && !wasGranted;
    if (streamIsGone && this.#claim.clientId) this.#keeper.renewer.retire(this.#claim.clientId);
    const isStale = streamIsGone || (this.#wasSent && error instanceof NoAnswer && !error.timedOut);
    const pauseMs = isOutage(error) ? this.#outage.pauseMs(error, this.#waitUntil - monotonic(), isStale) : undefined;
    if (pauseMs === undefined) throw error;
    // Any other claim keeps its id, and so its place in the queue, or a grant whose response was lost.
    if (isFinal || (hasEnded && !streamIsGone)) await this.#replaceClaim();
    return pauseMs;
  }

  async #replaceClaim(): Promise<void> {
    await this.#withdraw();
    this.#claim = new Claim(newId(), this.#claim.durable);
    this.#mayExist = this.#mayWaitOnStream = false;
  }

  /** A DELETE that overtakes the claim uses its id up. */
  async #withdraw(): Promise<void> {
    const [{ sidecar, renewer }, { id }] = [this.#keeper, this.#claim];
    this.#keeper.forget(this.#claim);
    if (this.#mayWaitOnStream) this.#cancelWait(false);
    if (this.#mayExist) await withdraw(sidecar, `${claimPath(id)}?unused=true`, () => renewer.cancellations.noteDeletion(id));
  }

  #cancelWait(isAccepted: boolean): void {
    if (this.#cancelled === this.#claim) return;
    this.#cancelled = this.#claim;
    this.#keeper.renewer.cancelWait(this.#claim.id, lockNames(this.#fields), isAccepted);
  }

  #forCaller(error: unknown): unknown {
    if (error instanceof NoAnswer && this.#isLong && monotonic() + RETRY_MS >= this.#waitUntil) {
      return new LockError("wait-timeout", "the wait ended", true);
    }
    if (!(error instanceof LockLost)) return error;
    // A caller that never had the lock has not lost it, and can try again.
    const code = error.reason === "not-found" ? "sidecar-unreachable" : error.reason;
    return new LockError(code, `the claim ended during the wait: ${error.reason}`, true, undefined, { trace_id: error.traceId });
  }
}

/** Stops waiting for work, which goes on: other callers may share it. */
function unlessAborted<T>(work: Promise<T>, signal: AbortSignal | undefined): Promise<T> {
  return new Promise((resolve, reject) => {
    const abort = () => reject(signal?.reason);
    if (signal?.aborted) abort();
    const stopListening = signal && onAbort(signal, abort);
    void work.then(resolve, reject).finally(stopListening);
  });
}
