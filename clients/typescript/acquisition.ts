/** The requests from a claim to its grant. */
import { traceHeaders } from "./caller.js";
import { Claim, newId } from "./claim.js";
import { cleanUp } from "./cleanup.js";
import { monotonic, sleep } from "./clock.js";
import { LockError, LockLost, NoAnswer } from "./errors.js";
import type { Keeper } from "./keeper.js";
import type { LockOptions } from "./options.js";
import { claimPath, RETRY_MS } from "./sidecar.js";

/** Of one request; the client times a longer wait itself. */
const WAIT_MAX_MS = 3_600_000;
/** For so long, a claim waits for its sidecar to return. */
const RESTART_MAX_MS = 10_000;
/** After the end of the wait, until the sidecar counts as hanging. */
const SLACK_MS = 10_000;

export class Acquisition {
  readonly #keeper: Keeper;
  readonly #fields: Record<string, unknown>;
  readonly #signal: AbortSignal | undefined;
  readonly #asyncRelease: boolean;
  readonly #headers = traceHeaders();
  readonly #waitUntil: number;
  #claim: Claim;
  #waitMs: number;
  #clientId: string | undefined;
  #mayExist = false;
  #sentAt = Infinity;
  #brokeAt: number | undefined;

  constructor(keeper: Keeper, fields: Record<string, unknown>, options: LockOptions) {
    this.#keeper = keeper;
    this.#fields = fields;
    this.#signal = options.signal;
    this.#asyncRelease = Boolean(options.asyncRelease);
    this.#claim = new Claim(newId(), Boolean(fields.durable));
    this.#waitMs = Number(fields.wait_ms ?? 0);
    this.#waitUntil = monotonic() + this.#waitMs;
  }

  /** If this rejects, nobody has the lock. */
  async run(): Promise<Claim> {
    const { idle } = this.#keeper.renewer;
    idle.pin(this);
    try {
      const claim = await this.#repeatAttempts();
      if (!claim.durable && !claim.lost) idle.pin(claim);
      return claim;
    } finally {
      idle.unpin(this);
    }
  }

  async #repeatAttempts(): Promise<Claim> {
    for (;;) {
      try {
        return await this.#attempt();
      } catch (error) {
        if (this.#signal?.aborted || !(error instanceof LockError) || !this.#prepareRepeat(error)) {
          await this.#withdraw();
          this.#signal?.throwIfAborted();
          throw this.#forCaller(error);
        }
      }
      await sleep(RETRY_MS);
      if (this.#waitMs > 0) this.#waitMs = Math.max(Math.round(this.#waitUntil - monotonic()), 1);
    }
  }

  async #attempt(): Promise<Claim> {
    const { sidecar, renewer } = this.#keeper;
    const [claim, signal, path] = [this.#claim, this.#signal, claimPath(this.#claim.id)];
    signal?.throwIfAborted();
    this.#sentAt = Infinity;
    const clientId = (this.#clientId = renewer.clientId ?? (await unlessAborted(renewer.openForClient(), signal)));
    claim.clientId = clientId;
    this.#keeper.expect(claim, Number(this.#fields.ttl_ms));
    this.#mayExist = true;
    const asked = (this.#sentAt = monotonic());
    const timeoutMs = this.#isLong ? this.#waitMs : Math.max(this.#waitMs, 0) + SLACK_MS;
    const call = { body: this.#body(), headers: this.#headers, timeoutMs, signal };
    claim.accept(asked, await sidecar.request("PUT", clientId ? `${path}?client=${clientId}` : path, call));
    if (!clientId && !claim.durable) await renewer.openForClaim(claim.id);
    // The safe time counts from the grant, and after a wait nobody knows when that was.
    const now = monotonic();
    if (claim.isEarly(asked, now)) claim.accept(now, await sidecar.request("GET", path, { signal }));
    signal?.throwIfAborted();
    claim.asyncRelease = this.#asyncRelease;
    this.#keeper.keep(claim);
    renewer.catchUp();
    if (!claim.durable && renewer.clientId !== clientId) renewer.send({ kind: "rebind" });
    return claim;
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

  /** Returns false if a repeat is of no use. */
  #prepareRepeat(error: LockError): boolean {
    if (!this.#mayExist || (error instanceof NoAnswer && error.timedOut)) return false;
    // A sidecar of an earlier release needs a new claim each hour. One without a state directory cannot resume a durable one.
    const hourIsOver = error.code === "wait-timeout" && this.#isLong && !this.#clientId;
    if (hourIsOver || (error.code === "claim-conflict" && this.#brokeAt !== undefined)) {
      void this.#withdraw();
      this.#claim = new Claim(newId(), this.#claim.durable);
      return true;
    }
    const [now, wasGranted] = [monotonic(), this.#claim.tokens.size > 0];
    const status = error instanceof LockLost ? 500 : Number(error.problem.status ?? 500);
    const streamIsGone = error instanceof LockLost && error.reason === "not-found" && !wasGranted;
    if (streamIsGone && this.#clientId) this.#keeper.renewer.retire(this.#clientId);
    if (streamIsGone || error instanceof NoAnswer) {
      if (this.#brokeAt === undefined || now - this.#sentAt > 1000) this.#brokeAt = now; // else this is still the same outage
    } else if (this.#brokeAt === undefined || status !== 503) {
      // A refusal of the first request leaves nothing behind.
      this.#mayExist = this.#brokeAt !== undefined || wasGranted || status >= 500;
      return false;
    }
    return now - this.#brokeAt < Math.min(Number(this.#fields.ttl_ms ?? Infinity), RESTART_MAX_MS);
  }

  /** A DELETE that overtakes the claim uses its id up. */
  async #withdraw(): Promise<void> {
    this.#keeper.forget(this.#claim);
    if (this.#mayExist) await cleanUp(this.#keeper.sidecar, claimPath(this.#claim.id) + (this.#clientId ? "?unused=true" : ""));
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

/** Stops waiting for work that other callers share. */
function unlessAborted<T>(work: Promise<T>, signal: AbortSignal | undefined): Promise<T> {
  return new Promise((resolve, reject) => {
    const abort = () => reject(signal?.reason);
    signal?.addEventListener("abort", abort);
    void work.then(resolve, reject).finally(() => signal?.removeEventListener("abort", abort));
  });
}
