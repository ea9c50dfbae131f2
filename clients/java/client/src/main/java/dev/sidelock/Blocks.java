package dev.sidelock;

import java.util.ArrayDeque;
import java.util.Deque;

/**
 * The nested blocks of one thread. None of their locks is released while the innermost block waits, so they can share an owner
 * without causing false deadlocks.
 */
final class Blocks {
    /** Not inherited: a parent need not wait for its child threads. */
    private static final ThreadLocal<Blocks> CURRENT = ThreadLocal.withInitial(Blocks::new);

    private final Deque<Lock> locks = new ArrayDeque<>();
    /** Null if the next block needs a new one. */
    private String owner;

    static <T, E extends Exception> T run(Client client, Request request, Client.Work<T, E> work) throws E, InterruptedException {
        var blocks = CURRENT.get();
        try {
            return blocks.runAndRelease(blocks.take(client, request), work);
        } finally {
            if (blocks.locks.isEmpty()) CURRENT.remove();
        }
    }

    /** A claim that ends by itself, such as a lost or an interrupted one, must not look as if it depended on a later wait. */
    private Lock take(Client client, Request request) throws InterruptedException {
        if (owner == null || locks.stream().anyMatch(Lock::endsByItself)) owner = Sidecar.newId();
        try {
            return client.lock(request, owner);
        } catch (InterruptedException | LockException error) {
            if (!(error instanceof LockException refusal) || refusal.code.equals("sidecar-unreachable")) owner = null;
            throw error;
        }
    }

    private <T, E extends Exception> T runAndRelease(Lock lock, Client.Work<T, E> work) throws E, InterruptedException {
        locks.push(lock);
        try (lock) {
            var result = work.run(lock);
            lock.throwIfDurableAndLost(); // close reports the loss of all other locks
            return result;
        } finally {
            if (locks.pop().endsByItself()) owner = null;
        }
    }
}
