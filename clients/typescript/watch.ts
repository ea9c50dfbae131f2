/** Ends a wait for the sidecar when its time is over, or when its caller gives up. */
import { clearImmediate, clearTimeout, setImmediate, setTimeout, TIMER_MAX_MS } from "./clock.js";
import { NoAnswer } from "./errors.js";
import { onAbort } from "./signals.js";

/** The end of a timeout has a timer of its own. So a process that was busy or frozen has this long to read what has arrived. */
export const GRACE_MS = 1000;

export interface Bounds {
  /** May be infinite. */
  timeoutMs: number;
  signal?: AbortSignal;
}

/**
 * Calls `fail` at most once, with NoAnswer or with the reason of the signal. Keeps the process alive until then, or until the
 * result is called. Throws if the signal is aborted already.
 */
export function watch(url: string, { timeoutMs, signal }: Bounds, fail: (reason: unknown) => void): () => void {
  signal?.throwIfAborted();
  let timer: NodeJS.Timeout | undefined;
  let lastChance: NodeJS.Immediate | undefined;
  const stop = () => {
    clearTimeout(timer);
    if (lastChance) clearImmediate(lastChance);
    stopListening?.();
  };
  const end = (reason: unknown) => {
    stop();
    fail(reason);
  };
  const countDown = (leftMs: number) => {
    // After a blocked event loop, timers run before the answer that has long arrived is read.
    if (leftMs <= 0) return void (lastChance = setImmediate(end, new NoAnswer(url, "timed out", true)));
    const stepMs = leftMs > GRACE_MS ? Math.min(leftMs - GRACE_MS, TIMER_MAX_MS) : leftMs;
    timer = setTimeout(countDown, stepMs, leftMs - stepMs);
  };
  const stopListening = signal && onAbort(signal, () => end(signal.reason));
  countDown(timeoutMs);
  return stop;
}
