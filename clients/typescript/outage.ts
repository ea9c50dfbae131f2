/** Which errors a waiting call rides through, and how long it pauses between its attempts. */
import { monotonic } from "./clock.js";
import { type LockError, LockLost } from "./errors.js";

/** After these refusals, the request has left no session claim behind. */
export const FINAL_CODES = ["draining", "closed", "session-lost"];
const CODES = [...FINAL_CODES, "no-quorum", "core-unreachable", "credentials-refused", "delegate-unreachable", "jeopardy", "overloaded"];
/** How an outage can end a claim before its caller has the lock. */
const END_REASONS = [
  "not-found", "ttl-expired", "stream-closed", "caller-gone", "unattended", "refused", "draining", "session-expired",
  "session-lost", "cluster-restored",
];
const STALE_REPEATS_MAX = 5;
const PAUSE_MIN_MS = 100;
const PAUSE_MAX_MS = 1000;
/** Without a failure. */
const OVER_AFTER_MS = 10_000;
const WARN_AFTER_MS = 2000;
const WARN_EVERY_MS = 60_000;

/** Shared by all calls of the process. */
const warnOfOutage = rareWarning();

/** Returns a function that warns at most once a minute. */
export function rareWarning(): (message: string) => void {
  let warnedAt = -Infinity;
  return (message) => {
    if (monotonic() - warnedAt < WARN_EVERY_MS) return;
    warnedAt = monotonic();
    process.emitWarning(message, "SidelockWarning");
  };
}

export function isOutage(error: LockError): boolean {
  if (error.code === "sidecar-unreachable") return error.retryable; // not if a proxy refuses the request
  return error instanceof LockLost ? END_REASONS.includes(error.reason) : CODES.includes(error.code);
}

/** The failed attempts of one call. */
export class Outage {
  #began = -Infinity;
  #failedAt = -Infinity;
  #staleRepeats = 0;

  /**
   * The time until the next attempt, or undefined if the call fails. `isStale` means that only the connection or the stream may be
   * out of date, so even a call without a wait tries again.
   */
  pauseMs(error: LockError, waitLeftMs: number, isStale: boolean): number | undefined {
    if (!(waitLeftMs > 0)) return isStale && ++this.#staleRepeats <= STALE_REPEATS_MAX ? PAUSE_MIN_MS / 2 : undefined;
    const { code, message, retryAfterMs = 0 } = error;
    if (code === "overloaded" && retryAfterMs > PAUSE_MAX_MS) {
      warnOfOutage(`waiting for an outage to end: ${message}`); // the sidecar spreads the repetitions of a crowd
      return Math.min(retryAfterMs, waitLeftMs);
    }
    const now = monotonic();
    if (now - this.#failedAt > OVER_AFTER_MS) this.#began = now;
    this.#failedAt = now;
    const lasted = now - this.#began;
    if (lasted >= WARN_AFTER_MS) warnOfOutage(`waiting for an outage to end: ${message}`);
    return Math.min(Math.min(PAUSE_MIN_MS + lasted / 2, PAUSE_MAX_MS) * (1 - Math.random() / 2), waitLeftMs);
  }
}
