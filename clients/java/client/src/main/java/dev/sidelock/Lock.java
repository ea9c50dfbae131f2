package dev.sidelock;

import java.time.Duration;
import java.util.Map;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.locks.ReentrantLock;

/**
 * A lock that you hold, or several of one claim.
 * <p>
 * A release from elsewhere, such as a shutdown hook, first completes {@link #lost} with the reason {@code released}, and only
 * then frees the lock. In a block ({@link Client#withLock}, {@link Client#withLockAsync}), the work gets up to 5 seconds to
 * return before that.
 */
public final class Lock implements AutoCloseable {
    /**
     * How long a release waits for a block. Without a limit, work that calls {@code System.exit}
     * would wait for its own shutdown hook forever, and work that joins a releasing thread for that thread.
     */
    static final Duration BLOCK_WAIT_MAX = Duration.ofSeconds(5);

    private final KeptClaim claim;
    /** The thread that took the lock; null if a future got it. */
    private final Thread owner;
    /** Not a monitor, which would pin a virtual thread during the request. */
    private final ReentrantLock releasing = new ReentrantLock();
    /** Whether the release has begun, and whether nothing is left for another call. */
    private volatile boolean isGivenUp, isReleased;
    /** Made on demand, so that a loss that nobody awaits needs no thread. Guarded by this. */
    private CompletableFuture<LockException> lost;
    /** Why the work was asked to stop; null unless the lock was given up from elsewhere. */
    private volatile String signal;
    /** Null unless the work of a block runs. Completes after the block's release. */
    private volatile CompletableFuture<Void> block;
    /** The threads that must not wait for the block: one calls its work, the other its loss callbacks. */
    private volatile Thread worker, signaller;
    /** Whether the lock belongs to a future now, and no longer to a thread. */
    private volatile boolean isDetached;

    Lock(KeptClaim claim, Thread owner) {
        this.claim = claim;
        this.owner = owner;
    }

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

    /**
     * {@return what completes when the work must stop} The lock is lost then, or another thread is releasing it (the reason is
     * {@code released}), or its election is resigning ({@code resigned}). The owner's own release does not complete it.
     */
    public synchronized CompletableFuture<LockException> lost() {
        if (lost == null) {
            claim.reportLossTo(this, lost = new CompletableFuture<>());
            if (signal != null) lost.complete(LockException.signal(this, signal));
        }
        return lost;
    }

    /** Throws a {@link LockException} unless you are certain to hold the lock now, and nobody has asked the work to stop. */
    public void check() {
        claim.throwIfLost();
        if (signal != null) throw LockException.signal(this, signal);
        if (isGivenUp) throw LockException.lost("released");
    }

    /**
     * Throws a {@link LockException} if the lock may be lost, or was freed from elsewhere. Unlike {@link #check}, this passes while
     * work that was asked to stop still has the lock, and after the owner's own release. Call it before you commit finished work.
     */
    public void checkNotLost() {
        claim.throwIfLostForWork();
        if (isGivenUp && signal != null) throw LockException.lost(signal);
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
     * it again; if you do not, the lock ends with its lease. Otherwise a repeat does nothing. Here, as with {@link #renew},
     * {@link LockException#retryable} is about this call, and not about your work.
     * <p>
     * On any thread but the one that took the lock, this first completes {@link #lost} and runs its callbacks. It then waits for
     * the work of a block to return, but for at most 5 seconds. Work that takes longer goes on without the lock.
     */
    public void release() {
        if (Thread.currentThread() == owner && signal == null && !isDetached) free();
        else stopAndFree("released", BLOCK_WAIT_MAX);
    }

    /**
     * The owner's own release, on any thread and without blocking it: the work is over, so {@link #lost} does not complete.
     * <p>
     * The work of a block is not over before it returns. So in a block, this completes {@link #lost}, and frees the lock when the
     * work has returned, or after 5 seconds. The result waits for that, unless the work's own thread or a loss callback calls.
     */
    public CompletableFuture<Void> releaseAsync() {
        if (block == null) return inBackground(this::free);
        boolean canWait = !holdsUpWork();
        return CompletableFuture.runAsync(() -> stopAndFree("released", BLOCK_WAIT_MAX, canWait), Threads.POOL);
    }

    /** Frees a lock that the app never got. */
    CompletableFuture<Void> releaseUnused() {
        claim.markUnused();
        return inBackground(this::free);
    }

    /** Asks the work of a block to stop, and leaves the lock to it for however long that takes. */
    void cancelBlock() {
        Threads.POOL.execute(() -> {
            signal("released");
            if (block == null) freeUnobserved();
        });
    }

    /** Sends a short request on a worker. The app's callbacks of the result run elsewhere. */
    CompletableFuture<Void> inBackground(Runnable request) { return onWorker(request).whenCompleteAsync((done, error) -> {}, Threads.POOL); }

    /** Like {@link #inBackground}, with one thread switch less. The result's callbacks run on the worker, so they must not block. */
    CompletableFuture<Void> onWorker(Runnable request) { return CompletableFuture.runAsync(request, claim.workers()); }

    /** A release from elsewhere. */
    void stopAndFree(String reason, Duration patience) { stopAndFree(reason, patience, !holdsUpWork()); }

    private void stopAndFree(String reason, Duration patience, boolean canWait) {
        signal(reason);
        var running = block;
        if (running != null && !isGivenUp) {
            // After a loss, the caller may be a loss callback, and the next callback the one that stops the work.
            if (!canWait || claim.isLost()) {
                freeLater(running, patience);
                if (canWait) claim.throwIfLost();
                return;
            }
            if (!Threads.await(running, patience)) warnOfWork(patience);
        }
        free();
    }

    /** Whether a wait on this thread would only delay the end of the block. */
    private boolean holdsUpWork() { return Thread.currentThread() == worker || Thread.currentThread() == signaller; }

    private void freeLater(CompletableFuture<Void> running, Duration patience) {
        var alarm = Threads.after(patience.toNanos(), () -> {
            warnOfWork(patience);
            freeUnobserved();
        });
        running.thenRun(() -> alarm.cancel(false));
    }

    private void freeUnobserved() {
        try {
            free();
        } catch (LockException error) { /* the end of the block tries again, or the claim ends with its lease */ }
    }

    void warnOfWork(Duration patience) {
        if (!isGivenUp) Warning.WORK_OUTLASTS_RELEASE.log(this, "waited " + patience.toMillis() + " ms");
    }

    void resign() { stopAndFree("resigned", BLOCK_WAIT_MAX); }

    /** A durable block that releases its own claim needs no signal. For all other claims, a release by id counts as a loss. */
    void stopForReleaseById() {
        if (!claim.isDurable) claim.markReleasedById();
        if (claim.isDurable && Thread.currentThread() == worker) isGivenUp = true;
        else signal("released");
    }

    /** The end of the block; null if none runs, or this thread runs it. */
    CompletableFuture<Void> blockElsewhere() { return Thread.currentThread() == worker ? null : block; }

    boolean mayBeInLossCallback() { return Thread.currentThread() == signaller || claim.isLost(); }

    /** Asks the work to stop. Runs the loss callbacks on this thread, so that they come before the release. */
    void signal(String reason) {
        CompletableFuture<LockException> awaited;
        synchronized (this) {
            if (signal != null || isGivenUp) return;
            signal = reason;
            awaited = lost;
        }
        if (awaited == null || claim.isLost()) return;
        signaller = Thread.currentThread();
        awaited.complete(LockException.signal(this, reason));
        signaller = null;
    }

    /** From now until {@link #endBlock}, a release from elsewhere waits for the work. */
    void beginBlock() {
        block = new CompletableFuture<>();
        worker = Thread.currentThread();
        ReleaseById.blockBegins(this);
    }

    /** The work goes on, but not on the thread that began the block. */
    void detachBlock() {
        isDetached = true;
        worker = null;
    }

    boolean isDetached() { return isDetached; }

    /** Releases the lock; a durable one only if somebody has asked for that. */
    void endBlock() {
        var ended = block;
        block = null; // before the signal is read, so that either this call or that of the signaller frees the lock
        try {
            if (!claim.isDurable || signal != null) finish(this::free);
            if (signal != null) claim.throwIfLost(); // also if the signaller has freed the lock
        } finally {
            ReleaseById.blockEnds(this);
            ended.complete(null);
        }
    }

    /** Releases at the end of the work. If that fails, the background goes on trying. */
    private void finish(Runnable release) {
        if (!afterWork(!isLost(), release) && !isReleased) claim.releaseInBackground();
    }

    /**
     * Runs the release of finished work, and returns whether it has succeeded. An exception would make the app repeat that work, so
     * this throws only a loss that may have come before the work's end. {@code wasHeld} is the state at that end.
     */
    boolean afterWork(boolean wasHeld, Runnable release) {
        try {
            release.run();
            return true;
        } catch (LockException error) {
            if (error.isLoss() && !(wasHeld && error.isExpiry())) throw error;
            Warning.RELEASE_FAILED.log(this, error.getMessage());
            return false;
        }
    }

    /** The owner's own release. */
    void free() {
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
        if (isFirst || !isReleased) claim.throwIfLostForWork();
    }

    /**
     * Does the same as {@link #release}, but a durable lock stays, and a release that fails is only logged, because the work is done.
     * No thread took the lock of {@link Client#lockAsync}, so its {@code close} is the owner's own release on any thread.
     *
     * @throws LockException if the lock was lost
     */
    @Override public void close() {
        if (!claim.isDurable) finish(owner == null && block == null ? this::free : this::release);
    }

    boolean isLost() { return claim.isLost(); }

    boolean isDurable() { return claim.isDurable; }

    boolean isInBlock() { return block != null; }

    /** Whether the lock is lost, ends with a future, or its release has failed. */
    boolean endsByItself() { return isDetached || claim.isLost() || isGivenUp && !isReleased; }

    void throwIfDurableAndLost() {
        if (claim.isDurable && !isGivenUp) claim.throwIfLost();
    }
}
