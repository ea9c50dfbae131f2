/** Reads and follows locks without claiming them. */
import { sleep } from "./clock.js";
import { isRetryable } from "./errors.js";
import { breakCause, eventsOf, type Sidecar } from "./sidecar.js";

/** The sidecar sends a comment every 2 seconds, or every 5 before 0.5.0. TCP keep-alive does not see past a proxy. */
const SILENCE_MAX_MS = 15_000;
const RECONNECT_MS = 200;

/** A claim that holds a lock. */
export interface Holder {
  /** Its fencing token. */
  token: number;
  /** `exclusive`, `shared` or `semaphore`. */
  mode: string;
  /** What it publishes, such as the address of a leader. */
  value?: string;
  /** The party that it belongs to. */
  owner: string;
  /** The host or pod of its sidecar. */
  identity: string;
  /** Text for people. */
  metadata?: Record<string, string>;
}

/** A lock at one moment. */
export interface LockState {
  /** Which lock. */
  name: string;
  /** `free`, `held`, or `closed` during a lock-delay. */
  state: string;
  /** Only the first ones if there are very many. */
  holders: Holder[];
  /** How many claims wait. */
  queueLength: number;
}

type LockAnswer = Omit<LockState, "queueLength"> & { queue_length: number };

const lockPath = (name: string): string => `/v1/locks/${encodeURIComponent(name)}`;

/** @internal */
export async function read(sidecar: Sidecar, name: string): Promise<LockState> {
  const lock = await sidecar.request<LockAnswer>("GET", `${lockPath(name)}?consistency=linearizable`);
  return { name: lock.name, state: lock.state, holders: lock.holders, queueLength: lock.queue_length };
}

/** @internal */
export async function verify(sidecar: Sidecar, name: string, token: number): Promise<boolean> {
  const status = await sidecar.request<{ current: boolean; held: boolean }>("POST", `${lockPath(name)}/verify`, { body: { token } });
  return status.current && status.held;
}

/**
 * The holders after each change, until `signal` is aborted. Only the first connection fails if the sidecar is away.
 * @internal
 */
export async function* follow(sidecar: Sidecar, name: string, signal?: AbortSignal): AsyncGenerator<Holder[]> {
  for (let isFirst = true; !signal?.aborted; isFirst = false) {
    if (!isFirst) await sleep(RECONNECT_MS);
    const stream = await sidecar.openStream(`${lockPath(name)}/events`, { signal }).catch((error) => {
      if (!signal?.aborted && (isFirst || !isRetryable(error))) throw error;
    });
    if (!stream) continue;
    const close = () => stream.destroy();
    stream.setTimeout(SILENCE_MAX_MS, close);
    signal?.addEventListener("abort", close);
    try {
      for await (const { holders } of eventsOf<LockAnswer>(stream)) if (holders) yield holders;
      if (!signal?.aborted) sidecar.warnOfBreak(breakCause(stream));
    } finally {
      signal?.removeEventListener("abort", close);
      close();
    }
  }
}
