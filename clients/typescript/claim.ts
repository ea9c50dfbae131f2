/** What the process knows about one claim. */
import { randomUUID } from "node:crypto";
import { LockError, LockLost } from "./errors.js";

/** A claim as the API shows it. */
export interface ClaimAnswer {
  claim_id: string;
  state: string;
  reason?: string;
  safe_for_ms?: number;
  expires_in_ms?: number;
  locks: { name: string; token?: number }[];
}

/**
 * The sidecar counts the safe time from its answer, and the client from its request, so the time between them is missing. If that
 * is more than this share of the safe time of a durable claim, the client asks again.
 */
const DURABLE_EARLY_MAX = 0.1;

export const newId = (): string => randomUUID().replaceAll("-", "");

/** Why a claim has ended, if it has. */
export function endReason({ state, reason }: Partial<ClaimAnswer>): string | undefined {
  return !state || state === "queued" || state === "granted" || state === "jeopardy" ? undefined : (reason ?? state);
}

/** Times are those of `performance.now()`. */
export class Claim {
  readonly id: string;
  readonly durable: boolean;
  readonly tokens = new Map<string, number>();
  /** Of the last request for the claim. */
  clientId: string | undefined;
  deadline = 0;
  leaseMs = 0;
  timer: NodeJS.Timeout | undefined;
  /** Reports a loss to each lock object, outermost first. Reentrant locks share a claim. */
  readonly listeners: ((lost: LockLost) => void)[] = [];
  released = false;
  asyncRelease = false;
  /** An end that the sidecar has reported. It becomes `lost` when the listeners get it. */
  ended: LockLost | undefined;
  lost: LockLost | undefined;
  /** The request to stop one of the lock objects, which also applies to those that join later. */
  stop: LockLost | undefined;

  constructor(id: string, durable: boolean) {
    this.id = id;
    this.durable = durable;
  }

  /** Takes over the answer to a request that was sent at `asked`. Throws LockError unless the claim is granted. */
  accept(asked: number, answer: ClaimAnswer): void {
    const reason = endReason(answer);
    if (this.lost ?? this.ended) throw this.lost ?? this.ended;
    if (reason) throw new LockLost(reason);
    if (answer.state !== "granted") {
      throw new LockError("jeopardy", "the sidecar cannot reach the cluster", true, undefined, { status: 503 });
    }
    for (const lock of answer.locks) this.tokens.set(lock.name, lock.token ?? 0);
    this.leaseMs = answer.expires_in_ms ?? 0;
    const deadline = asked + (answer.safe_for_ms ?? 0); // counted from before the request: early is safe
    // A renewal may have overtaken this answer. Only the lease of a durable claim can get shorter.
    this.deadline = this.durable ? deadline : Math.max(this.deadline, deadline);
  }

  /** Whether the answer to the request of `asked` took so long that another would give a much later deadline. */
  isEarly(asked: number, now: number): boolean {
    return now - asked > (this.deadline - asked) * (this.durable ? DURABLE_EARLY_MAX : 1 / 3);
  }

  extend(asked: number, safeForMs = 0): void {
    if (safeForMs && !this.lost) this.deadline = Math.max(this.deadline, asked + safeForMs);
  }

  report(lost: LockLost): void {
    this.lost = lost;
    for (const listener of [...this.listeners]) listener(lost);
  }
}
