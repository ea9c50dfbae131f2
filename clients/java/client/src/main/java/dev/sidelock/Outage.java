package dev.sidelock;

import java.time.Duration;
import java.util.Optional;
import java.util.Set;
import java.util.concurrent.ThreadLocalRandom;
import java.util.concurrent.TimeUnit;

/** Which errors a waiting call rides through, and how long it pauses between its attempts. Each call has one object. */
final class Outage {
    static final long PAUSE_MIN_MS = 100, PAUSE_MAX_MS = 1000;
    /** After these refusals, the request has left no session claim behind. */
    static final Set<String> FINAL_CODES = Set.of("draining", "closed", "session-lost");
    private static final Set<String> OTHER_CODES = Set.of(
        "no-quorum", "core-unreachable", "credentials-refused", "delegate-unreachable", "jeopardy", "overloaded");
    /** How an outage can end a claim before its caller has the lock. */
    private static final Set<String> END_REASONS = Set.of(
        "not-found", "ttl-expired", "stream-closed", "caller-gone", "unattended", "refused", "draining", "session-expired",
        "session-lost", "cluster-restored");
    private static final int STALE_REPEATS_MAX = 5;
    /** Without a failure. */
    private static final long OVER_AFTER_MS = 10_000;
    private static final long WARN_AFTER_MS = 2000;

    private long began, failedAt = nowMs() - OVER_AFTER_MS;
    private int staleRepeats;

    static boolean isOutage(LockException error) {
        if (error.isUnreachable()) return error.retryable; // not if a proxy refuses the request
        return error.isLoss() ? END_REASONS.contains(error.reason) : FINAL_CODES.contains(error.code) || OTHER_CODES.contains(error.code);
    }

    /**
     * The time until the next attempt; empty if the call fails. {@code isStale} means that only the connection or the stream may be
     * out of date, so even a call without a wait tries again.
     */
    Optional<Duration> pause(LockException error, long waitLeftMs, boolean isStale) {
        if (waitLeftMs <= 0)
            return isStale && ++staleRepeats <= STALE_REPEATS_MAX ? Optional.of(Duration.ofMillis(PAUSE_MIN_MS / 2)) : Optional.empty();
        if (error.code.equals("overloaded") && error.retryAfter != null && error.retryAfter.toMillis() > PAUSE_MAX_MS) {
            warn(error); // the sidecar spreads the repetitions of a crowd
            return Optional.of(Duration.ofMillis(Math.min(error.retryAfter.toMillis(), waitLeftMs)));
        }
        long now = nowMs();
        if (now - failedAt >= OVER_AFTER_MS) began = now;
        failedAt = now;
        if (now - began >= WARN_AFTER_MS) warn(error);
        long longest = Math.min(PAUSE_MIN_MS + (now - began) / 2, PAUSE_MAX_MS);
        return Optional.of(Duration.ofMillis(Math.min(ThreadLocalRandom.current().nextLong(longest / 2, longest), waitLeftMs)));
    }

    static void warn(Exception cause) { Warning.OUTAGE.logRarely(cause.getMessage()); }

    private static long nowMs() { return TimeUnit.NANOSECONDS.toMillis(System.nanoTime()); }
}
