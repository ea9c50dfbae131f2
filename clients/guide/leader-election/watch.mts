// Prints who leads, now and after each change.
import { Client } from "sidelock";

for await (const leader of new Client().election("leader/scheduler").observe()) {
  console.log("leader:", leader?.value ?? "nobody");
}
