// Begins an order, and leaves the rest to a worker.
import { Client } from "sidelock";

const lock = await new Client().lock("orders/42", { durable: true, ttlMs: 600_000 });
console.log("claim", lock.claimId); // instead of a message to the worker
