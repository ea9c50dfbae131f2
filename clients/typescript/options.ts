/** The options of a claim, and the API's fields for them. */
import { inspect } from "node:util";
import { LockError } from "./errors.js";

/** One lock of a claim on several, if its name alone does not say everything. */
export interface LockSpec {
  /** Which lock. */
  name: string;
  /** `exclusive` if absent, or `semaphore` with a `limit`. */
  mode?: "exclusive" | "shared" | "semaphore";
  /** How many permits of a semaphore; 1 if absent. */
  permits?: number;
  /** How many permits the semaphore has. */
  limit?: number;
}

/** How to claim a lock. */
export interface LockOptions extends Omit<LockSpec, "name"> {
  /** How long to wait for the lock; 0 or absent tries once, and `Infinity` has no limit. */
  waitMs?: number;
  /**
   * For how long the sidecar keeps the lock without a renewal. The default is that of the lock's policy, or else 10000.
   *
   * A long time does not cover a pause of the process or an outage, unless the lock is durable: its `deadline` is never further
   * away than the sidecar's `--session-ttl`, by default 10 seconds.
   */
  ttlMs?: number;
  /** Ends the wait. After the grant it has no effect. */
  signal?: AbortSignal;
  /** The sequential party that this claim belongs to. Deadlocks are found between owners. `withLock` has a default. */
  owner?: string;
  /** Text for people who look at the lock. */
  metadata?: Record<string, string>;
  /** What others can read while you hold the lock, such as the address of a leader. */
  value?: string;
  /** 0 to 9; higher goes first. */
  priority?: number;
  /** For how long the lock stays closed, even if you release it earlier. */
  minHoldMs?: number;
  /**
   * The lock is lost so long after its grant, even if this process hangs and still renews it: 500 to 2,592,000,000. A shorter
   * maximum of a policy counts instead. A sidecar of an earlier release refuses this option with `invalid-request`.
   */
  maxHoldMs?: number;
  /**
   * The lock outlives this process and its sidecar. It ends with `release`, or if nobody calls `renew` in time; the end of
   * its scope does not release it.
   */
  durable?: boolean;
  /** Only for `withLock`: if this call is nested in a block that holds the same locks with `reentrant`, share its claim. */
  reentrant?: boolean;
  /**
   * The release does not wait for the cluster. Another pod may find the lock held just afterwards, and the release reports
   * only a loss that the sidecar knows of. The release of a durable lock always waits.
   */
  asyncRelease?: boolean;
  /** The claim is for a leader election, so its wait does not count as contention. `campaign` and `lead` set it. */
  candidate?: boolean;
  /** Further fields of the API, by their names there. */
  [field: string]: unknown;
}

/**
 * The name of {@link LockSpec} in release 0.1.
 * @deprecated Use `LockSpec`.
 */
export type Want = LockSpec;

/**
 * The name of {@link LockOptions} in release 0.1.
 * @deprecated Use `LockOptions`.
 */
export type Options = LockOptions;

/** One lock, or several: all or nothing. */
export type Locks = string | (string | LockSpec)[];

/**
 * The body of a claim. It has only what the user has stated, so that a policy's defaults apply.
 * @internal
 */
export function fieldsOf(locks: Locks, options: LockOptions): Record<string, unknown> {
  checkOptions(options);
  if (typeof locks !== "string" && !Array.isArray(locks)) throw new TypeError(`locks must be a name or an array, not ${inspect(locks)}`);
  const { waitMs, ttlMs, minHoldMs, maxHoldMs, ...rest } = options;
  const fields: Record<string, unknown> = { ...rest, signal: undefined, reentrant: undefined, asyncRelease: undefined, candidate: undefined };
  if (typeof locks === "string") fields.lock = locks;
  else fields.locks = locks.map((lock) => (typeof lock === "string" ? { name: lock } : lock));
  fields.wait_ms = waitMs === Infinity ? waitMs : (milliseconds("waitMs", waitMs) ?? rest.wait_ms);
  fields.ttl_ms = milliseconds("ttlMs", ttlMs) ?? rest.ttl_ms;
  fields.min_hold_ms ??= milliseconds("minHoldMs", minHoldMs);
  fields.max_hold_ms ??= milliseconds("maxHoldMs", maxHoldMs);
  return fields;
}

/**
 * The locks that the body of a claim names.
 * @internal
 */
export function lockNames({ lock, locks }: Record<string, unknown>): string[] {
  return Array.isArray(locks) ? locks.map((it?: { name?: unknown }) => String(it?.name)) : [String(lock)];
}

/**
 * Plain JavaScript has no compiler to refuse `lock(name, 2000)`.
 * @internal
 */
export function checkOptions(options: unknown): void {
  if (typeof options === "object" && options !== null && !Array.isArray(options)) return;
  throw new TypeError(`the options must be an object such as { waitMs: 2000 }, not ${inspect(options)}`);
}

/**
 * JSON would turn NaN and Infinity into null, which means "not stated".
 * @internal
 */
export function milliseconds(name: string, value: number | undefined): number | undefined {
  if (value === undefined || value === null) return undefined;
  if (!Number.isFinite(value)) throw new LockError("invalid-request", `${name} must be a finite number, not ${value}`);
  return Math.round(value);
}

/**
 * Equal for claims on the same locks in the same modes.
 * @internal
 */
export function lockSet(locks: Locks, options: LockOptions): string {
  const listed = typeof locks === "string" ? [{ ...options, name: locks }] : locks;
  const specs = listed.map((lock): LockSpec => (typeof lock === "string" ? { name: lock } : lock));
  return specs.map((it) => JSON.stringify([it.name, it.mode === "shared", it.permits ?? 1, it.limit])).sort().join();
}
