// Does the work of a scheduler while it leads: leader ADDRESS
import { setTimeout as sleep } from "node:timers/promises";
import { Client, LockError, LockLost } from "sidelock";

const election = new Client().election("leader/scheduler");
for (;;) {
  let hasLed = false;
  try {
    await election.lead(process.argv[2], {}, async (held) => {
      hasLed = true;
      console.log("leading with token", held.token);
      // One step per second. Send held.token with every write, and pass held.signal to every call.
      for (;;) await sleep(1000, undefined, { signal: held.signal });
    });
    break; // after election.resign()
  } catch (error) {
    if (error instanceof LockLost) {
      console.log("stopped:", error.reason);
    } else if (error instanceof LockError && error.code === "campaign-withdrawn") {
      break;
    } else if (error instanceof LockError && (error.retryable || hasLed)) {
      console.log("failed:", error.message); // an outage, or a step was refused another lock
      await sleep(error.retryAfterMs ?? 1000);
    } else {
      throw error;
    }
  }
}
