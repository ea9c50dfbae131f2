/** Combines abort signals. */

/** Gives `work` the signal of `controller`, which `other` also aborts meanwhile. `AbortSignal.any` needs Node 20.3. */
export async function withLinkedAbort<T>(
  controller: AbortController,
  other: AbortSignal | undefined,
  work: (signal: AbortSignal) => Promise<T>,
): Promise<T> {
  const abort = () => controller.abort(other?.reason);
  if (other?.aborted) abort();
  other?.addEventListener("abort", abort);
  try {
    return await work(controller.signal);
  } finally {
    other?.removeEventListener("abort", abort);
  }
}

/** Whether `error` is the reason of an abort, or the AbortError into which Node's functions wrap it. */
export function isAbortBy(reason: unknown, error: unknown): boolean {
  const { name, cause } = (error ?? {}) as Partial<Error>;
  return error === reason || (name === "AbortError" && (cause === undefined || cause === reason));
}
