package dev.sidelock;

import java.time.Duration;
import java.util.concurrent.CompletableFuture;
import java.util.function.Supplier;

/** A lock that a call still wants. Steady cancellations must not delay each of its releases. The keeper's monitor guards it. */
final class Demand {
    private static final Duration WAIT_INTERVAL = Duration.ofSeconds(1);

    /** The newest claim that waits for the lock. */
    KeptClaim newest;
    /** The last round for which a release has waited; null before the first. */
    private CompletableFuture<Void> round;
    private long awaitedAt;

    /** A release beside the one that waits gets the same round. */
    CompletableFuture<Void> roundToAwait(Supplier<CompletableFuture<Void>> nextRound) {
        long now = System.nanoTime();
        if (round == null || now - awaitedAt >= WAIT_INTERVAL.toNanos()) {
            round = nextRound.get();
            awaitedAt = now;
        }
        return now - awaitedAt < Keeper.CANCELLATIONS_WAIT_MAX.toNanos() ? round : CompletableFuture.completedFuture(null);
    }
}
