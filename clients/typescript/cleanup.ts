/** Deletes claims for which no caller waits any more. */
import { monotonic, sleep } from "./clock.js";
import { isRetryable } from "./errors.js";
import { ANSWER_MAX_MS, RETRY_MS, type Sidecar } from "./sidecar.js";

const CALLER_WAIT_MS = 250;
const PATIENCE_MS = 600_000;
const PAUSE_MAX_MS = 1000;

/** Waits briefly, so that the caller usually finds the lock free afterwards, and goes on in the background. */
export async function cleanUp(sidecar: Sidecar, path: string, headers?: Record<string, string>): Promise<void> {
  if (!(await tryDelete(sidecar, path, CALLER_WAIT_MS, headers))) void retry(sidecar, path, headers);
}

async function retry(sidecar: Sidecar, path: string, headers?: Record<string, string>): Promise<void> {
  const until = monotonic() + PATIENCE_MS;
  for (let pause = RETRY_MS; monotonic() < until; pause = Math.min(2 * pause, PAUSE_MAX_MS)) {
    if (await tryDelete(sidecar, path, ANSWER_MAX_MS, headers)) return;
    await sleep(pause, { keepsAlive: false });
  }
}

function tryDelete(sidecar: Sidecar, path: string, timeoutMs: number, headers?: Record<string, string>): Promise<boolean> {
  return sidecar.request("DELETE", path, { timeoutMs, headers }).then(
    () => true,
    (error) => !isRetryable(error),
  );
}
