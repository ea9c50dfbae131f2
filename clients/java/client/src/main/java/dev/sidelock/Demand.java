package dev.sidelock;

import java.time.Duration;

/** A lock that a call still wants. Steady cancellations must not delay each of its releases. The keeper's monitor guards it. */
final class Demand {
    private static final Duration WAIT_INTERVAL = Duration.ofSeconds(1);

    /** The newest claim that waits for the lock. */
    KeptClaim newest;
    private long nextWaitAt = System.nanoTime();

    /** Whether a release is to wait for cancellations now. */
    boolean beginsWait() {
        long now = System.nanoTime();
        if (now - nextWaitAt < 0) return false;
        nextWaitAt = now + WAIT_INTERVAL.toNanos();
        return true;
    }
}
