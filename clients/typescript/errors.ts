/** Errors, and how the sidecar's answers become them. */
import { isOutOfFiles } from "./file-limit.js";

/** The claim that stands in the way of a refused one. Access rules may hide any field. */
export interface ClaimSummary {
  /** Unique within its sidecar. */
  claimId?: string;
  /** The party that it belongs to. */
  owner?: string;
  /** The host or pod of its sidecar. */
  identity?: string;
  /** The W3C trace id of its request. */
  traceId?: string;
  /** The service that has made it, as in `OTEL_SERVICE_NAME`. */
  service?: string;
  /** The program that has made it. */
  program?: string;
  /** The process that has made it. */
  pid?: number;
  /** The thread or task that has made it. */
  thread?: string;
  /** The place in the source code, such as `jobs.py:17`. */
  callSite?: string;
}

/** Minifiers rename classes. */
function keepName(errorClass: object, name: string): void {
  Object.defineProperty(errorClass, "name", { value: name });
}

/** Makes `instanceof` accept the errors of other copies of the package, as bundlers and `require` beside `import` load them. */
function shareIdentity(errorClass: { name: string; prototype: object }): void {
  const brand = Symbol.for(`sidelock.${errorClass.name}`);
  Object.defineProperty(errorClass.prototype, brand, { value: true });
  Object.defineProperty(errorClass, Symbol.hasInstance, {
    value(this: object, value: unknown): boolean {
      // Subclasses inherit this method.
      return this === errorClass ? isObject(value) && brand in value : Function.prototype[Symbol.hasInstance].call(this, value);
    },
  });
}

/** The sidecar refused a request, or did not answer. */
export class LockError extends Error {
  static {
    keepName(this, "LockError");
    shareIdentity(this);
  }

  /** What to decide by: `lock-held`, `wait-timeout`, ..., and `sidecar-unreachable` if nobody answers. */
  readonly code: string;
  /** For people. */
  readonly detail: string;
  /** Whether to repeat the call. False in an error of `withLock` or `lead` once the work has begun. */
  readonly retryable: boolean;
  /** When, if that is known. */
  readonly retryAfterMs: number | undefined;
  /** The whole answer, with more about some codes, such as the `cycle` of a deadlock. */
  readonly problem: Record<string, unknown>;
  /** The W3C trace id of the request. Absent if the error is not an answer of the sidecar. */
  readonly traceId?: string;
  /** Who has the lock, with `lock-held` and `wait-timeout`. */
  readonly holder?: ClaimSummary;

  constructor(code: string, detail = "", retryable = false, retryAfterMs?: number, problem: Record<string, unknown> = {}) {
    const traceId = text(problem.trace_id);
    super((detail ? `${code}: ${detail}` : code) + (traceId ? ` (trace ${traceId})` : ""));
    this.name = new.target.name;
    this.code = code;
    this.detail = detail;
    this.retryable = retryable;
    this.retryAfterMs = retryAfterMs;
    this.problem = problem;
    this.traceId = traceId;
    this.holder = isObject(problem.holder) ? summaryOf(problem.holder) : undefined;
  }
}

const text = (value: unknown): string | undefined => (typeof value === "string" ? value : undefined);
const isObject = (value: unknown): value is Record<string, unknown> => typeof value === "object" && value !== null;

function summaryOf(holder: Record<string, unknown>): ClaimSummary {
  const app = isObject(holder.app) ? holder.app : {};
  return {
    claimId: text(holder.claim_id),
    owner: text(holder.owner),
    identity: text(holder.identity),
    traceId: text(holder.trace_id),
    service: text(app.service),
    program: text(app.program),
    pid: typeof app.pid === "number" ? app.pid : undefined,
    thread: text(app.thread),
    callSite: text(app.call_site),
  };
}

/** You do not hold the lock any more, or cannot be certain of it: stop the work. Its code is `claim-lost`. */
export class LockLost extends LockError {
  static {
    keepName(this, "LockLost");
    shareIdentity(this);
  }

  /** A reason of the sidecar, `deadline-passed`, `resigned`, or `not-found`: the sidecar restarted and does not know the claim. */
  readonly reason: string;

  constructor(reason: string, problem?: Record<string, unknown>) {
    super("claim-lost", reason, false, undefined, problem);
    this.reason = reason;
  }
}

/**
 * The connection failed, or the time for the request is over.
 * @internal
 */
export class NoAnswer extends LockError {
  static {
    keepName(this, "LockError");
  }

  readonly timedOut: boolean;
  readonly #arguments: ConstructorParameters<typeof NoAnswer>;

  constructor(url: string, cause: string, timedOut = false, advice = "start it, or set SIDELOCK_URL") {
    super("sidecar-unreachable", `no answer from a sidecar at ${url} (${cause}): ${advice}`, true);
    this.timedOut = timedOut;
    this.#arguments = [url, cause, timedOut, advice];
  }

  get arguments(): ConstructorParameters<typeof NoAnswer> {
    return this.#arguments;
  }
}

/** @internal */
export function failedConnection(url: string, error: NodeJS.ErrnoException): NoAnswer {
  const advice = isOutOfFiles(error) ? "raise the limit on open files, or close some" : undefined;
  return new NoAnswer(url, error.message || String(error.code), false, advice); // an AggregateError has no message
}

/**
 * Clears `retryable` in an error that leaves a block, and in the errors that it wraps: a repeat would run the work again.
 * @internal
 */
export function forbidRetry(thrown: unknown): void {
  const errors = new Set([thrown]);
  for (const error of errors) {
    if (!isObject(error)) continue;
    if (error instanceof LockError && error.retryable) {
      const problem = { ...error.problem, retryable: false, retry_after_ms: undefined };
      // An assignment would throw if the app has frozen the error.
      for (const [name, value] of Object.entries({ retryable: false, retryAfterMs: undefined, problem })) Reflect.set(error, name, value);
    }
    for (const inner of [error.cause, error.errors, error.error, error.suppressed].flat()) errors.add(inner);
  }
}

/**
 * The class of an error and the arguments of its constructor: a message between threads keeps neither class nor fields.
 * @internal
 */
export type PlainError =
  | ["NoAnswer", ConstructorParameters<typeof NoAnswer>]
  | ["LockLost", ConstructorParameters<typeof LockLost>]
  | ["LockError", ConstructorParameters<typeof LockError>];

/** @internal */
export function toPlain(error: unknown): PlainError {
  if (error instanceof NoAnswer) return ["NoAnswer", error.arguments];
  if (error instanceof LockLost) return ["LockLost", [error.reason, error.problem]];
  if (error instanceof LockError) return ["LockError", [error.code, error.detail, error.retryable, error.retryAfterMs, error.problem]];
  return ["LockError", ["sidecar-unreachable", String(error)]];
}

/** @internal */
export function fromPlain([kind, parts]: PlainError): LockError {
  if (kind === "NoAnswer") return new NoAnswer(...parts);
  return kind === "LockLost" ? new LockLost(...parts) : new LockError(...parts);
}

/** @internal */
export const isRetryable = (error: unknown): boolean => error instanceof LockError && error.retryable;

/** @internal */
export function errorOf(status: number, body: string): LockError {
  type Problem = { code: string; detail?: string; state?: string; reason?: string; retryable?: boolean; retry_after_ms?: number };
  const isOutage = status >= 500 || status === 429;
  let problem: Problem;
  try {
    problem = JSON.parse(body);
    // The JSON of a proxy may have a code, too.
    const isFromProxy = isOutage && status !== 500 && problem.retryable === undefined;
    if (typeof problem.code !== "string" || isFromProxy) throw new TypeError("not a problem");
  } catch {
    return new LockError("sidecar-unreachable", `status ${status} without a problem: is this a sidecar?`, isOutage);
  }
  const { code, detail, state, reason, retryable, retry_after_ms } = problem;
  if (code === "claim-lost" || code === "not-found") return new LockLost(reason ?? state ?? code, problem);
  return new LockError(code, detail, retryable, retry_after_ms, problem);
}
