package dev.sidelock;

import java.util.concurrent.ExecutorService;
import java.util.concurrent.Executors;
import java.util.concurrent.ScheduledThreadPoolExecutor;

/** The threads behind all locks. They keep no process alive. */
final class Threads {
    /** For each sidecar, one reads the stream and one extends deadlines. Others undo claims and report losses. */
    static final ExecutorService POOL = Executors.newCachedThreadPool(Threads::daemon);
    /** Never waits for anything, so that each deadline is noticed in time. */
    static final ScheduledThreadPoolExecutor TIMER = new ScheduledThreadPoolExecutor(1, Threads::daemon);

    static {
        TIMER.setRemoveOnCancelPolicy(true); // else a released lock stays in memory until its deadline
    }

    private Threads() {}

    /** Work that an interrupt can end. */
    interface Call<T> {
        T run() throws InterruptedException;
    }

    /** Repeats the call after each interrupt, and leaves the thread interrupted then. */
    static void uninterruptibly(Call<?> call) {
        boolean interrupted = Thread.interrupted();
        try {
            while (true) {
                try {
                    call.run();
                    return;
                } catch (InterruptedException again) {
                    interrupted = true;
                }
            }
        } finally {
            if (interrupted) Thread.currentThread().interrupt();
        }
    }

    static void throwIfInterrupted() throws InterruptedException {
        if (Thread.interrupted()) throw new InterruptedException();
    }

    private static Thread daemon(Runnable work) {
        var thread = new Thread(work, "sidelock");
        thread.setDaemon(true);
        return thread;
    }
}
