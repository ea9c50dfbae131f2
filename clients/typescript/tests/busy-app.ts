// Blocks its event loop for longer than its lease, from the tick of the grant on. renewals.ts runs it in many ways.
import { Client } from "sidelock";

const LEASE_MS = 4000;
const [client, name] = [new Client(), `busy/${process.pid}`];

void client.withLock(name, { ttlMs: LEASE_MS }, (held) => {
  Atomics.wait(new Int32Array(new SharedArrayBuffer(4)), 0, 0, 1.5 * LEASE_MS);
  if (held.deadline <= performance.now()) throw new Error("the deadline has passed");
  held.check();
  return client.verify(name, held.token).then((isHeld) => console.log("held:", isHeld));
});
