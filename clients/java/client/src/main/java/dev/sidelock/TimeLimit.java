package dev.sidelock;

import java.util.concurrent.CompletableFuture;
import java.util.concurrent.Future;
import java.util.concurrent.TimeUnit;
import java.util.function.LongSupplier;

/**
 * Ends a wait for the sidecar. If the timer is late, the process was frozen or busy, and the response may lie unread. The wait then
 * gets that time once more.
 */
final class TimeLimit {
    private static final long LATE_NANOS = TimeUnit.MILLISECONDS.toNanos(50), EXTRA_MAX_NANOS = TimeUnit.SECONDS.toNanos(5);

    private final long end;
    private final Runnable action;
    /** Guarded by this. */
    private Future<?> alarm;
    private boolean isCancelled, hasExpired;

    private TimeLimit(long end, Runnable action) {
        this.end = end;
        this.action = action;
    }

    /** The action must not block. */
    static TimeLimit after(long nanos, Runnable action) {
        var limit = new TimeLimit(System.nanoTime() + nanos, action);
        limit.plan(limit::onAlarm, nanos);
        return limit;
    }

    /** Completes with the event, or when no time is left. That time may grow. The caller may complete the result, too. */
    static CompletableFuture<Void> until(CompletableFuture<?> event, LongSupplier nanosLeft) {
        var wait = new CompletableFuture<Void>();
        event.thenRun(() -> wait.complete(null));
        if (!wait.isDone()) limit(wait, nanosLeft);
        return wait;
    }

    private static void limit(CompletableFuture<Void> wait, LongSupplier nanosLeft) {
        var limit = after(nanosLeft.getAsLong(), () -> {
            if (nanosLeft.getAsLong() > 0) limit(wait, nanosLeft);
            else wait.complete(null);
        });
        wait.thenRun(limit::cancel);
    }

    private synchronized void plan(Runnable step, long nanos) {
        if (!isCancelled) alarm = Threads.TIMER.schedule(step, nanos, TimeUnit.NANOSECONDS);
    }

    private void onAlarm() {
        long late = System.nanoTime() - end;
        if (late > LATE_NANOS) plan(this::expire, Math.min(late, EXTRA_MAX_NANOS));
        else expire();
    }

    private void expire() {
        synchronized (this) {
            if (isCancelled) return;
            hasExpired = true;
        }
        action.run();
    }

    /** Returns whether that was in time, so that the action never runs. */
    synchronized boolean cancel() {
        isCancelled = true;
        alarm.cancel(false);
        return !hasExpired;
    }
}
