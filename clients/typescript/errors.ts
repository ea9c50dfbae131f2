/** Errors, and how the sidecar's answers become them. */

/** The sidecar refused a request, or did not answer. */
export class LockError extends Error {
  /** What to decide by: `lock-held`, `wait-timeout`, ..., and `sidecar-unreachable` if nobody answers. */
  readonly code: string;
  /** For people. */
  readonly detail: string;
  /** Whether the same request may succeed later. */
  readonly retryable: boolean;
  /** When, if that is known. */
  readonly retryAfterMs: number | undefined;
  /** The whole answer, with more about some codes, such as the `cycle` of a deadlock. */
  readonly problem: Record<string, unknown>;

  constructor(code: string, detail = "", retryable = false, retryAfterMs?: number, problem: Record<string, unknown> = {}) {
    super(detail ? `${code}: ${detail}` : code);
    this.name = new.target.name;
    this.code = code;
    this.detail = detail;
    this.retryable = retryable;
    this.retryAfterMs = retryAfterMs;
    this.problem = problem;
  }
}

/** You do not hold the lock any more, or cannot be certain of it: stop the work. Its code is `claim-lost`. */
export class LockLost extends LockError {
  /** A reason of the sidecar, `deadline-passed`, `resigned`, or `not-found`: the sidecar restarted and does not know the claim. */
  readonly reason: string;

  constructor(reason: string) {
    super("claim-lost", reason);
    this.reason = reason;
  }
}

/**
 * The connection failed, or the time for the request is over.
 * @internal
 */
export class NoAnswer extends LockError {
  override name = "LockError";
  readonly timedOut: boolean;

  constructor(url: string, cause: string, timedOut = false, advice = "start it, or set SIDELOCK_URL") {
    super("sidecar-unreachable", `no answer from a sidecar at ${url} (${cause}): ${advice}`, true);
    this.timedOut = timedOut;
  }
}

/** @internal */
export const isRetryable = (error: unknown): boolean => error instanceof LockError && error.retryable;

/** @internal */
export function errorOf(status: number, body: string): LockError {
  type Problem = { code: string; detail?: string; state?: string; reason?: string; retryable?: boolean; retry_after_ms?: number };
  let problem: Problem;
  try {
    problem = JSON.parse(body);
    if (typeof problem.code !== "string") throw new TypeError("no code");
  } catch {
    return new LockError("sidecar-unreachable", `status ${status} without a problem: is this a sidecar?`, status >= 500);
  }
  const { code, detail, state, reason, retryable, retry_after_ms } = problem;
  if (code === "claim-lost" || code === "not-found") return new LockLost(reason ?? state ?? code);
  return new LockError(code, detail, retryable, retry_after_ms, problem);
}
