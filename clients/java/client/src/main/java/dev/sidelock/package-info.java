/**
 * Distributed locks from the Sidelock sidecar on this host.
 * <pre>{@code
 * new Client().runWithLock(Request.of("orders/42").waitFor(Duration.ofSeconds(5)), lock -> {
 *     save(order, lock.token()); // the database refuses smaller tokens
 *     lock.check();              // throws once the lock is not certain
 * });
 * }</pre>
 * You hold the lock until you release it, and never renew it.
 * <p>
 * <b>Loss.</b> The lock is certain until its {@link dev.sidelock.Lock#deadline}, which moves on while the sidecar answers.
 * At the deadline, or earlier if the sidecar reports a loss, {@link dev.sidelock.Lock#lost} completes. Stop your work then.
 * <p>
 * <b>Restart of the sidecar.</b> The lock stays yours if the sidecar has a state directory and is back before the deadline.
 */
package dev.sidelock;
