// Finishes an order that another service began: worker CLAIM_ID
import { Client, LockLost } from "sidelock";

try {
  const lock = await new Client().renew(process.argv[2]!, 60_000);
  lock.check(); // throws LockLost if the lock may be lost; lock.renew() gives you more time
  console.log("finished with token", lock.token);
  await lock.release();
} catch (error) {
  if (!(error instanceof LockLost)) throw error;
  console.log("too late");
}
