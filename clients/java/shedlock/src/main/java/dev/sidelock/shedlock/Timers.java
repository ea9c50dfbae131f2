package dev.sidelock.shedlock;

import java.time.Duration;
import java.util.concurrent.Executor;
import java.util.concurrent.Executors;
import java.util.concurrent.Future;
import java.util.concurrent.ScheduledThreadPoolExecutor;
import java.util.concurrent.TimeUnit;

/** Runs renewals and releases later, on threads that keep no process alive. */
final class Timers {
    private static final ScheduledThreadPoolExecutor TIMER = new ScheduledThreadPoolExecutor(1, Timers::daemon);
    /** The work may wait for the sidecar; the timer does not. The common pool may be busy with the app's tasks. */
    private static final Executor POOL = Executors.newCachedThreadPool(Timers::daemon);

    static {
        TIMER.setRemoveOnCancelPolicy(true); // else each lock stays in memory for its lockAtMostFor
    }

    private Timers() {}

    static Future<?> after(Duration time, Runnable work) {
        return TIMER.schedule(() -> POOL.execute(work), TimeUnit.NANOSECONDS.convert(time), TimeUnit.NANOSECONDS);
    }

    private static Thread daemon(Runnable work) {
        var thread = new Thread(work, "sidelock-shedlock");
        thread.setDaemon(true);
        return thread;
    }
}
