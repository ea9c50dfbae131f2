package dev.sidelock;

import java.time.Duration;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.ExecutionException;
import java.util.concurrent.TimeUnit;
import java.util.concurrent.TimeoutException;

/**
 * What {@link Client#withLock} does, for an integration whose work is not one lambda, such as the rest of a transaction. The work
 * runs on the thread that begins the block, until {@link #close}. A release from elsewhere waits for it, and deadlocks with the
 * thread's other blocks are found. Blocks can end in any order.
 */
public final class Block implements AutoCloseable {
    private final Blocks nest;
    private final Lock lock;
    /** How many covered futures are incomplete. Guarded by this, as are the fields below. */
    private int futures;
    /** Null while there are none. */
    private CompletableFuture<Void> futuresEnded;
    private boolean isClosed;

    Block(Blocks nest, Lock lock) {
        this.nest = nest;
        this.lock = lock;
    }

    /** Takes the lock, and throws what {@link Client#lock} throws. */
    public static Block begin(Client client, Request request) throws InterruptedException { return Blocks.begin(client, request); }

    /** {@return the lock} */
    public Lock lock() { return lock; }

    /**
     * Treats a result of the work as {@link Client#withLock} does, and returns what its caller should get. An incomplete future
     * keeps the lock beyond {@link #close}. Before that, it completes without waiting for the release.
     */
    public <T> T cover(T result) {
        synchronized (this) {
            if (isClosed) throw new IllegalStateException("the block is closed");
        }
        return lock.isDurable() ? result : LazyResults.cover(this, result);
    }

    /** {@return whether all covered futures have ended within this time} */
    public boolean awaitFutures(Duration patience) throws InterruptedException {
        CompletableFuture<Void> ended;
        synchronized (this) {
            ended = futuresEnded;
        }
        try {
            if (ended != null) ended.get(TimeUnit.NANOSECONDS.convert(patience), TimeUnit.NANOSECONDS);
            return true;
        } catch (TimeoutException | ExecutionException late) {
            return false;
        }
    }

    synchronized void beginFuture() {
        if (futures++ == 0) futuresEnded = new CompletableFuture<>();
    }

    /** Throws if the lock was lost. */
    void endFuture() {
        boolean isLast;
        synchronized (this) {
            if (--futures == 0) {
                futuresEnded.complete(null);
                futuresEnded = null;
            }
            isLast = isClosed && futures == 0;
        }
        if (isLast) lock.endBlock();
        else lock.checkNotLost();
    }

    /**
     * Releases the lock, or leaves that to the last covered future. A durable lock stays. A repeat does nothing. A release
     * that fails is logged.
     *
     * @throws LockException if the lock was lost
     */
    @Override public void close() {
        boolean isLast;
        synchronized (this) {
            if (isClosed) return;
            isClosed = true;
            isLast = futures == 0;
            if (!isLast) lock.detachBlock();
        }
        try {
            if (isLast) lock.endBlock();
        } finally {
            nest.remove(lock);
        }
    }
}
