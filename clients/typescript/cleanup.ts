/** Deletes claims for which no caller waits any more. */
import { monotonic, sleep } from "./clock.js";
import { isRetryable } from "./errors.js";
import { Gate, Ticket } from "./gate.js";
import { ANSWER_MAX_MS, delayUntil, RETRY_MS, type Sidecar } from "./sidecar.js";

const CALLER_WAIT_MS = 250;
const PATIENCE_MS = 600_000;
const PAUSE_MAX_MS = 1000;
/** Requests at a time to one sidecar, because thousands of calls can be cancelled at once. */
const WITHDRAWALS_MAX = 16;

const withdrawals = new WeakMap<Sidecar, Gate>();

/** Resolves with false if it should be repeated. */
type Attempt = (timeoutMs: number) => Promise<boolean>;

/** For the claim of a holder, which never queues. */
export function cleanUp(sidecar: Sidecar, path: string, headers?: Record<string, string>): Promise<void> {
  return begin((timeoutMs) => tryDelete(sidecar, path, timeoutMs, headers));
}

/** For the claim of a call that has failed. */
export function withdraw(sidecar: Sidecar, path: string): Promise<void> {
  const gate = withdrawals.get(sidecar) ?? new Gate((inside) => inside < WITHDRAWALS_MAX);
  withdrawals.set(sidecar, gate);
  return begin(async (timeoutMs) => {
    const [ticket, until] = [new Ticket((admit) => gate.join(admit)), monotonic() + timeoutMs];
    try {
      return (await ticket.wait(timeoutMs)) && (await tryDelete(sidecar, path, delayUntil(until)));
    } finally {
      ticket.leave();
    }
  });
}

/** Waits briefly, so that the caller usually finds the lock free afterwards, and goes on in the background. */
async function begin(attempt: Attempt): Promise<void> {
  if (!(await attempt(CALLER_WAIT_MS))) void retry(attempt);
}

async function retry(attempt: Attempt): Promise<void> {
  const until = monotonic() + PATIENCE_MS;
  for (let pause = RETRY_MS; monotonic() < until; pause = Math.min(2 * pause, PAUSE_MAX_MS)) {
    if (await attempt(ANSWER_MAX_MS)) return;
    await sleep(pause, { keepsAlive: false });
  }
}

function tryDelete(sidecar: Sidecar, path: string, timeoutMs: number, headers?: Record<string, string>): Promise<boolean> {
  return sidecar.request("DELETE", path, { timeoutMs, headers }).then(
    () => true,
    (error) => !isRetryable(error),
  );
}
