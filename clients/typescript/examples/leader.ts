// Leads, for as long as it has the lock, and stands by otherwise: leader ADDRESS [STEPS]
// Start it twice: the second one takes over when you stop the first.
import { setTimeout as sleep } from "node:timers/promises";
import { Client, LockError } from "sidelock";

const [address = "localhost:8080", limit = "Infinity"] = process.argv.slice(2);
const client = new Client();

for (let steps = Number(limit); steps > 0; ) {
  try {
    // Everybody can read the value: GET /v1/locks/leader%2Fexample
    await client.election("leader/example").lead(address, {}, async (held) => {
      console.log(`${address} leads with token ${held.token}`);
      for (; steps > 0 && !held.signal.aborted; steps -= 1) {
        await sleep(100); // one step of the work; send held.token with all that it writes
      }
    });
  } catch (error) {
    if (!(error instanceof LockError)) throw error;
    console.log(`${address} does not lead: ${error.message}`);
    await sleep(1000);
  }
}
