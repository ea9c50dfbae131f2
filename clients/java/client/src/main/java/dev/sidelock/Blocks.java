package dev.sidelock;

import java.util.Deque;
import java.util.concurrent.ConcurrentLinkedDeque;

/**
 * The nested blocks of one thread. None of their locks is released while the innermost block waits, so they can share an owner
 * without causing false deadlocks.
 */
final class Blocks {
    /** A child thread has blocks of its own, because a parent need not wait for it. */
    private static final ThreadLocal<Blocks> CURRENT = new InheritableThreadLocal<>() {
        @Override protected Blocks initialValue() { return new Blocks(null); }

        @Override protected Blocks childValue(Blocks parent) { return new Blocks(parent.locks.peek()); }
    };

    private final Deque<Lock> locks = new ConcurrentLinkedDeque<>();
    /** The lock of the block that made this thread, or null. Only for {@link BlockWait}: it entitles to nothing. */
    private final Lock parent;
    /** Null if the next block needs a new one. */
    private volatile String owner;
    /** Null until its first block. */
    private volatile Thread thread;

    private Blocks(Lock parent) { this.parent = parent; }

    static <T, E extends Exception> T run(Client client, Request request, Client.Work<T, E> work) throws E, InterruptedException {
        try (var block = begin(client, request)) {
            var result = runUntilSignal(block.lock(), work);
            block.lock().throwIfDurableAndLost(); // the release reports the loss of all other locks
            return block.cover(result);
        }
    }

    static Block begin(Client client, Request request) throws InterruptedException {
        var blocks = CURRENT.get();
        blocks.thread = Thread.currentThread();
        try {
            var lock = blocks.take(client, request);
            blocks.locks.push(lock);
            lock.beginBlock();
            return new Block(blocks, lock);
        } finally {
            if (blocks.locks.isEmpty()) CURRENT.remove();
        }
    }

    /** May run on another thread: a transaction manager ends a transaction there after its timeout. */
    void remove(Lock lock) {
        locks.remove(lock);
        if (lock.endsByItself() || locks.isEmpty()) owner = null;
        if (locks.isEmpty() && Thread.currentThread() == thread) CURRENT.remove();
    }

    /** A claim that ends by itself, such as a lost or an interrupted one, must not look as if it depended on a later wait. */
    private Lock take(Client client, Request request) throws InterruptedException {
        if (owner == null || locks.stream().anyMatch(Lock::endsByItself)) owner = Sidecar.newId();
        var wait = parent == null && locks.isEmpty() ? null : BlockWait.begin(request, parent, locks);
        try {
            // The prefix states that no outer block can end while this one waits.
            return client.lock(request, "stack." + owner);
        } catch (InterruptedException | LockException error) {
            if (!(error instanceof LockException refusal) || Outage.isOutage(refusal)) owner = null;
            throw error;
        } finally {
            if (wait != null) wait.end();
        }
    }

    @SuppressWarnings("unchecked") // the exception keeps its class
    private static <T, E extends Exception> T runUntilSignal(Lock lock, Client.Work<T, E> work) throws E, InterruptedException {
        try {
            return work.run(lock);
        } catch (Exception error) {
            if (LockException.isSignal(error, lock)) return null;
            throw (E) LockException.afterWork(error);
        }
    }
}
