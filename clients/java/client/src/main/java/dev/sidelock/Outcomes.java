package dev.sidelock;

import java.util.Map;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.ConcurrentHashMap;

/** The requests whose response may still come on one stream, by request id. */
final class Outcomes {
    private final Map<String, CompletableFuture<Map<String, Object>>> pending = new ConcurrentHashMap<>();
    private volatile boolean hasEnded;

    /**
     * Returns the event, or null if that may never come. Its callbacks run on the stream's reader, and must not block. Call this
     * before the request is sent, because the outcome can overtake the 202.
     */
    CompletableFuture<Map<String, Object>> expect(String requestId) {
        var outcome = new CompletableFuture<Map<String, Object>>();
        pending.put(requestId, outcome);
        outcome.thenRun(() -> pending.remove(requestId));
        if (hasEnded) outcome.complete(null);
        return outcome;
    }

    /** An unknown request was cancelled or repeated. */
    void deliver(String requestId, Map<String, Object> event) {
        var outcome = pending.get(requestId);
        if (outcome != null) outcome.complete(event);
    }

    /** Makes all calls repeat their requests. */
    void failPending() { pending.values().forEach(outcome -> outcome.complete(null)); }

    void end() {
        hasEnded = true;
        failPending();
    }

    boolean arePending() { return !pending.isEmpty(); }
}
