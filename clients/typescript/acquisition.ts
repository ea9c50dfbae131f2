/** The requests from a claim to its grant. */
import { traceHeaders } from "./caller.js";
import { Claim, newId } from "./claim.js";
import { withdraw } from "./cleanup.js";
import { monotonic, sleep } from "./clock.js";
import { LockError, LockLost, NoAnswer } from "./errors.js";
import type { Keeper } from "./keeper.js";
import type { LockOptions } from "./options.js";
import { FINAL_CODES, isOutage, Outage } from "./outage.js";
import { claimPath, RETRY_MS } from "./sidecar.js";
import { withLinkedAbort } from "./signals.js";
import { endedTestServers, testServers } from "./test-servers.js";
import { joinWaiters, type Nesting, queueTimeout } from "./waiters.js";

/** Of one request; the client times a longer wait itself. */
const WAIT_MAX_MS = 3_600_000;
/** After the end of the wait, until the sidecar counts as hanging. */
const SLACK_MS = 10_000;

export class Acquisition {
  readonly #keeper: Keeper;
  readonly #fields: Record<string, unknown>;
  readonly #asyncRelease: boolean;
  readonly #isCandidate: boolean;
  readonly #nesting: Nesting;
  readonly #headers: Record<string, string> | undefined;
  readonly #waitUntil: number;
  readonly #outage = new Outage();
  #signal: AbortSignal | undefined;
  #claim: Claim;
  #waitMs: number;
  #clientId: string | undefined;
  #mayExist = false;
  /** In the last attempt. */
  #wasSent = false;

  constructor(keeper: Keeper, fields: Record<string, unknown>, options: LockOptions, nesting: Nesting) {
    this.#keeper = keeper;
    this.#fields = fields;
    this.#headers = options.candidate ? { ...traceHeaders(), prefer: "candidate" } : traceHeaders();
    this.#isCandidate = Boolean(options.candidate);
    this.#nesting = nesting;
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
    const { idle } = this.#keeper.renewer;
    const ticket = this.#waitMs > 0 ? joinWaiters(this.#keeper.sidecar.url, this.#fields, this.#isCandidate, this.#nesting) : undefined;
    idle.pin(this);
    try {
      if (ticket && !ticket.isAdmitted) {
        if (!(await ticket.wait(this.#waitMs, this.#signal))) throw queueTimeout();
        this.#shortenWait();
      }
      const claim = await this.#repeatAttempts();
      if (!claim.durable && !claim.lost) idle.pin(claim);
      return claim;
    } catch (error) {
      await this.#withdraw();
      this.#signal?.throwIfAborted();
      throw this.#forCaller(error);
    } finally {
      ticket?.leave();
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
    const [claim, signal, path] = [this.#claim, this.#signal, claimPath(this.#claim.id)];
    signal?.throwIfAborted();
    this.#wasSent = false;
    const clientId = (this.#clientId = renewer.clientId ?? (await unlessAborted(renewer.openForClient(), signal)));
    claim.clientId = clientId;
    this.#keeper.expect(claim, Number(this.#fields.ttl_ms));
    this.#mayExist = this.#wasSent = true;
    const asked = monotonic();
    const timeoutMs = this.#isLong ? this.#waitMs : Math.max(this.#waitMs, 0) + SLACK_MS;
    const call = { body: this.#body(), headers: this.#headers, timeoutMs, signal };
    claim.accept(asked, await sidecar.request("PUT", clientId ? `${path}?client=${clientId}` : path, call));
    if (!clientId && !claim.durable) await renewer.openForClaim(claim.id);
    if (claim.isEarly(asked, monotonic())) await this.#refreshDeadline();
    signal?.throwIfAborted();
    claim.asyncRelease = this.#asyncRelease;
    this.#keeper.keep(claim);
    renewer.catchUp();
    if (!claim.durable && renewer.clientId !== clientId) renewer.send({ kind: "rebind" });
    return claim;
  }

  /**
   * The safe time counts from the grant, and after a wait nobody knows when that was. A full sidecar of an earlier release admits
   * only a renewal. For a durable claim that costs a commit, so a read comes first.
   */
  async #refreshDeadline(): Promise<void> {
    const { sidecar } = this.#keeper;
    const [claim, signal, path, asked] = [this.#claim, this.#signal, claimPath(this.#claim.id), monotonic()];
    if (claim.durable) {
      try {
        claim.accept(asked, await sidecar.request("GET", path, { signal }));
        if (claim.deadline > asked) return; // else the sidecar has restarted since the grant
      } catch (error) {
        if (error instanceof LockLost) throw error;
      }
    }
    claim.accept(monotonic(), await sidecar.request("POST", `${path}/renew`, { body: {}, signal }));
  }

  get #isLong(): boolean {
    return this.#waitMs > WAIT_MAX_MS;
  }

  #body(): Record<string, unknown> {
    const body = { ...this.#fields };
    if (this.#waitMs > 0) body.wait_ms = Math.min(this.#waitMs, WAIT_MAX_MS);
    if (!this.#clientId) return { ...body, app: undefined, implicit_owner: undefined };
    return this.#isLong ? { ...body, wait_ms: undefined, wait_forever: true } : body;
  }

  /** Returns the pause, or throws the error if a repeat is of no use. `existed` is `#mayExist` from before the attempt. */
  async #prepareRepeat(error: LockError, existed: boolean): Promise<number> {
    // A test server does not come back.
    if (error instanceof NoAnswer && !this.#wasSent && endedTestServers.has(this.#keeper.sidecar.url)) throw error;
    // A sidecar of an earlier release needs a new claim each hour. One without a state directory cannot resume a durable one.
    const hourIsOver = error.code === "wait-timeout" && this.#isLong && !this.#clientId;
    if (hourIsOver || (error.code === "claim-conflict" && existed)) {
      await this.#replaceClaim();
      return RETRY_MS;
    }
    const [wasGranted, hasEnded] = [this.#claim.tokens.size > 0, error instanceof LockLost];
    const isFinal = FINAL_CODES.includes(error.code) && !this.#claim.durable;
    if (!wasGranted && (isFinal || (!hasEnded && Number(error.problem.status) < 500 && !isOutage(error)))) this.#mayExist = existed;
    const streamIsGone = error instanceof LockLost && error.reason === "not-found" && !wasGranted;
    if (streamIsGone && this.#clientId) this.#keeper.renewer.retire(this.#clientId);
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
    this.#mayExist = false;
  }

  /** A DELETE that overtakes the claim uses its id up. */
  async #withdraw(): Promise<void> {
    this.#keeper.forget(this.#claim);
    if (this.#mayExist) await withdraw(this.#keeper.sidecar, claimPath(this.#claim.id) + (this.#clientId ? "?unused=true" : ""));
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
    signal?.addEventListener("abort", abort);
    void work.then(resolve, reject).finally(() => signal?.removeEventListener("abort", abort));
  });
}
