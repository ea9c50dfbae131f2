/**
 * Distributed locks from the Sidelock sidecar on this host.
 *
 *     await using held = await new Client().lock("orders/42", { waitMs: 5000 });
 *     await save(order, { token: held.token, signal: held.signal }); // the database refuses smaller tokens
 *     held.check(); // throws LockLost once the lock is not certain
 *
 * You hold a lock until the end of its scope, or until `release`: you never renew it. A worker thread does, also
 * while your code blocks the event loop.
 *
 * **Loss.** The lock is certain until `deadline`, which moves on while the sidecar answers. A loss aborts `signal` once:
 * at the deadline, or earlier if the sidecar reports it. Node runs the timer only when its event loop is free, so call
 * `check()` before a step that cannot be undone.
 *
 * **Restart of the sidecar.** The lock stays yours if the sidecar has a state directory and is back before the deadline.
 *
 * **Units** are milliseconds. `deadline` is a time of `performance.now()`.
 *
 * @module
 */
export { Client, type ClientOptions } from "./client.js";
export { Election } from "./election.js";
export { type ClaimSummary, LockError, LockLost } from "./errors.js";
export { Lock } from "./lock.js";
export type { LockOptions, Locks, LockSpec, Options, Want } from "./options.js";
export type { Holder, LockState } from "./reads.js";
