package dev.sidelock;

import java.util.LinkedHashSet;
import java.util.Set;
import java.util.concurrent.CompletableFuture;

/** Limits the connections of one kind of request, and gives out slots in order. No request waits for a lock while it has a slot. */
final class ConnectionLimit {
    /** Each kind leaves the other files to the app and to the other kinds. */
    private static final int SHARE_OF_FILES = Math.max(OpenFiles.limit() / 4, 1);

    private final Set<CompletableFuture<Void>> queued = new LinkedHashSet<>();
    final int size;
    private int free;
    private volatile long answeredAt = System.nanoTime();

    ConnectionLimit(int connectionsMax) { free = size = Math.min(connectionsMax, SHARE_OF_FILES); }

    /** Returns a slot, which completes when the request may be sent. Its callbacks must not block. Call {@link #leave} in any case. */
    synchronized CompletableFuture<Void> enter() {
        var slot = new CompletableFuture<Void>();
        if (free == 0) {
            queued.add(slot);
        } else {
            free--;
            slot.complete(null);
        }
        return slot;
    }

    /** Call it once for each slot, whether or not it has completed. */
    void leave(CompletableFuture<Void> slot, boolean wasAnswered) {
        if (wasAnswered) answeredAt = System.nanoTime();
        var next = passOn(slot);
        if (next != null) next.complete(null);
    }

    private synchronized CompletableFuture<Void> passOn(CompletableFuture<Void> slot) {
        if (queued.remove(slot)) return null;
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
