package dev.sidelock;

import java.time.Duration;
import java.util.Map;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.locks.ReentrantLock;

/** A lock that you hold, or several of one claim. */
public final class Lock implements AutoCloseable {
    private final KeptClaim claim;
    /** Not a monitor, which would pin a virtual thread during the request. */
    private final ReentrantLock releasing = new ReentrantLock();
    /** Whether the app has called {@link #release}, and whether nothing is left for another call. */
    private volatile boolean isGivenUp, isReleased;
    /** Made on demand, so that a loss that nobody awaits needs no thread. Guarded by this. */
    private CompletableFuture<LockException> lost;

    Lock(KeptClaim claim) { this.claim = claim; }

    /** {@return what identifies the holder} */
    public String claimId() { return claim.id; }

    /**
     * {@return the fencing token} Send it with every access: the resource refuses smaller ones. For a claim on several locks,
     * use {@link #tokens}.
     */
    public long token() {
        if (claim.tokens().size() != 1) throw new IllegalStateException("use tokens(): this claim has several locks");
        return firstToken();
    }

    long firstToken() { return claim.tokens().values().iterator().next(); }

    /** {@return the fencing token of each lock, by name} */
    public Map<String, Long> tokens() { return Map.copyOf(claim.tokens()); }

    /** {@return the time until which the lock is certain, as {@link System#nanoTime} has it} */
    public long deadline() { return claim.deadline(); }

    /** {@return what completes when the lock is lost} A release does not complete it. */
    public synchronized CompletableFuture<LockException> lost() {
        if (lost == null) claim.reportLossTo(this, lost = new CompletableFuture<>());
        return lost;
    }

    /** Throws a {@link LockException} unless you are certain to hold the lock now. */
    public void check() {
        claim.throwIfLost();
        if (isGivenUp) throw LockException.lost("released");
    }

    /**
     * Renews a durable lock for a time from now; null means for as long as before. All other locks need no renewal. Throws a
     * {@link LockException} if you had lost the lock before. After the cluster was restored from a backup, the lock has a new
     * {@link #token} afterwards.
     */
    public void renew(Duration ttl) throws InterruptedException {
        check();
        claim.renew(ttl);
    }

    /**
     * Gives the lock back. Throws a {@link LockException} if you had lost the lock before. After any other exception, you can call
     * it again; if you do not, the lock ends with its lease. Otherwise a repeat does nothing.
     */
    public void release() {
        releasing.lock();
        boolean isFirst = !isGivenUp;
        try {
            if (isReleased) return;
            isGivenUp = true;
            claim.release(this);
            isReleased = true;
        } catch (LockException error) {
            isReleased = error.isLoss();
            if (!claim.isLost()) throw error;
        } finally {
            releasing.unlock();
        }
        if (isFirst || !isReleased) claim.throwIfLost();
    }

    /** Does the same as {@link #release}, but a durable lock stays. */
    @Override public void close() {
        if (!claim.isDurable) release();
    }

    /** Whether the lock is lost, or its release has failed. */
    boolean endsByItself() { return claim.isLost() || isGivenUp && !isReleased; }

    void throwIfDurableAndLost() {
        if (claim.isDurable && !isGivenUp) claim.throwIfLost();
    }
}
