package dev.sidelock;

import java.util.LinkedHashSet;
import java.util.Set;
import java.util.concurrent.CompletableFuture;

/** Lets one kind of request take turns, in order, on a limited number of connections. No request waits for a lock in its turn. */
final class ConnectionLimit {
    /** Each kind leaves the other files to the app and to the other kinds. */
    private static final int SHARE_OF_FILES = Math.max(OpenFiles.limit() / 4, 1);

    private final Set<CompletableFuture<Void>> queued = new LinkedHashSet<>();
    final int size;
    private int free;
    private volatile long answeredAt = System.nanoTime();

    ConnectionLimit(int connectionsMax) { free = size = Math.min(connectionsMax, SHARE_OF_FILES); }

    /** Returns a turn, which completes when the request may be sent. Its callbacks must not block. Call {@link #leave} in any case. */
    synchronized CompletableFuture<Void> enter() {
        var turn = new CompletableFuture<Void>();
        if (free == 0) {
            queued.add(turn);
        } else {
            free--;
            turn.complete(null);
        }
        return turn;
    }

    /** Call it once for each turn, whether or not that has come. */
    void leave(CompletableFuture<Void> turn, boolean wasAnswered) {
        if (wasAnswered) answeredAt = System.nanoTime();
        var next = passOn(turn);
        if (next != null) next.complete(null);
    }

    private synchronized CompletableFuture<Void> passOn(CompletableFuture<Void> turn) {
        if (queued.remove(turn)) return null;
        if (queued.isEmpty()) {
            free++;
            return null;
        }
        var next = queued.iterator().next();
        queued.remove(next);
        return next;
    }

    /** When a request of this kind last got a response. A queued request times out from then, because a long queue is not an outage. */
    long answeredAt() { return answeredAt; }
}
