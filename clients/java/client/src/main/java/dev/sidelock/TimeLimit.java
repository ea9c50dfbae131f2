package dev.sidelock;

import java.util.concurrent.Future;
import java.util.concurrent.TimeUnit;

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
