package dev.sidelock;

import java.util.LinkedHashMap;
import java.util.List;
import java.util.Map;

/** A claim as the API shows it. Its times count from {@code sent}, when it was asked for: early is safe. */
record Claim(String id, String state, String why, long sent, long safeForNanos, Map<String, Long> tokens) {
    static Claim of(Map<String, Object> json, long sent) {
        var tokens = new LinkedHashMap<String, Long>();
        for (var each : (List<?>) json.get("locks"))
            if (each instanceof Map<?, ?> lock && lock.get("token") instanceof Long token)
                tokens.put((String) lock.get("name"), token);
        return new Claim((String) json.get("claim_id"), (String) json.get("state"), why(json), sent, nanos(json.get("safe_for_ms")), tokens);
    }

    /** Of a field in milliseconds; 0 if it is absent. */
    static long nanos(Object field) { return field instanceof Long ms ? ms * 1_000_000 : 0; }

    static boolean hasEnded(Map<String, Object> json) {
        return json.get("state") instanceof String state && !List.of("queued", "granted", "jeopardy").contains(state);
    }

    /** Why a claim is in its state, or unknown. */
    static String why(Map<String, Object> json) {
        return (String) json.getOrDefault("reason", json.getOrDefault("state", json.get("code")));
    }

    long deadline() { return sent + safeForNanos; }

    /** Whether the answer took more than a tenth of the safe time. The deadline lacks that time: the sidecar counts from its answer. */
    boolean isEarly() { return System.nanoTime() - sent > safeForNanos / 10; }

    /** Keeps {@code sent}, which orders renewals. */
    Claim extendedTo(long deadline) { return new Claim(id, state, why, sent, Math.max(safeForNanos, deadline - sent), tokens); }

    boolean isGranted() { return state.equals("granted"); }
}
