/** Deletes claims for which no caller waits any more. */
import { monotonic, sleep } from "./clock.js";
import { isRetryable } from "./errors.js";
import { RETRY_MS, type Sidecar } from "./sidecar.js";

const CALLER_WAIT_MS = 250;
const PATIENCE_MS = 600_000;
const PAUSE_MAX_MS = 1000;

/** Resolves with false if it should be repeated. */
type Attempt = () => Promise<boolean>;

/** For the claim of a holder. */
export function cleanUp(sidecar: Sidecar, path: string, headers?: Record<string, string>): Promise<void> {
  return begin(() => isDone(sidecar.delete("release", path, headers)));
}

/** For the claim of a call that has failed. Thousands of calls can be cancelled at once, and must delay no holder's release. */
export function withdraw(sidecar: Sidecar, path: string, onDeleted: () => void): Promise<void> {
  return begin(() => isDone(sidecar.delete("withdrawal", path).then(onDeleted)));
}

/** Waits briefly, so that the caller usually finds the lock free afterwards, and goes on in the background. */
async function begin(attempt: Attempt): Promise<void> {
  const first = attempt().then((done) => void (done || retry(attempt)));
  await Promise.race([first, sleep(CALLER_WAIT_MS, { keepsAlive: false })]);
}

async function retry(attempt: Attempt): Promise<void> {
  const until = monotonic() + PATIENCE_MS;
  for (let pause = RETRY_MS; monotonic() < until; pause = Math.min(2 * pause, PAUSE_MAX_MS)) {
    if (await attempt()) return;
    await sleep(pause, { keepsAlive: false });
  }
}

function isDone(deletion: Promise<void>): Promise<boolean> {
  return deletion.then(
    () => true,
    (error) => !isRetryable(error),
  );
}
