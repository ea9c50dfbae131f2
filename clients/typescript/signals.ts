/** Listens to abort signals, and combines them. */

const listenersOf = new WeakMap<AbortSignal, Set<() => void>>();

function notify({ target }: Event): void {
  for (const listener of listenersOf.get(target as AbortSignal) ?? []) listener();
}

/**
 * Returns a function that removes the listener. Thousands of calls may share a signal, but Node takes linear time to add or
 * remove a listener, and warns of more than ten.
 */
export function onAbort(signal: AbortSignal, listener: () => void): () => void {
  const listeners = listenersOf.get(signal) ?? new Set();
  listenersOf.set(signal, listeners);
  if (!listeners.size) signal.addEventListener("abort", notify);
  listeners.add(listener);
  return () => {
    if (listeners.delete(listener) && !listeners.size) signal.removeEventListener("abort", notify);
  };
}

/** Gives `work` the signal of `controller`, which `other` also aborts meanwhile. `AbortSignal.any` needs Node 20.3. */
export async function withLinkedAbort<T>(
  controller: AbortController,
  other: AbortSignal | undefined,
  work: (signal: AbortSignal) => Promise<T>,
): Promise<T> {
  const abort = () => controller.abort(other?.reason);
  if (other?.aborted) abort();
  const stopListening = other && onAbort(other, abort);
  try {
    return await work(controller.signal);
  } finally {
    stopListening?.();
  }
}

/** Whether `error` is the reason of an abort, or the AbortError into which Node's functions wrap it. */
export function isAbortBy(reason: unknown, error: unknown): boolean {
  const { name, cause } = (error ?? {}) as Partial<Error>;
  return error === reason || (name === "AbortError" && (cause === undefined || cause === reason));
}
