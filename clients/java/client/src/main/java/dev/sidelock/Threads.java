package dev.sidelock;

import java.time.Duration;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.CountDownLatch;
import java.util.concurrent.Executor;
import java.util.concurrent.ExecutorService;
import java.util.concurrent.Executors;
import java.util.concurrent.Future;
import java.util.concurrent.LinkedBlockingQueue;
import java.util.concurrent.ScheduledThreadPoolExecutor;
import java.util.concurrent.ThreadPoolExecutor;
import java.util.concurrent.TimeUnit;

/** The threads behind all locks. They keep no process alive. */
final class Threads {
    /** For each sidecar, one reads the stream and one extends deadlines. Others run the app's callbacks, which may block. */
    static final ExecutorService POOL = Executors.newCachedThreadPool(Threads::daemon);
    /** Never waits for anything, so that each deadline is noticed in time. */
    static final ScheduledThreadPoolExecutor TIMER = new ScheduledThreadPoolExecutor(1, Threads::daemon);

    static {
        TIMER.setRemoveOnCancelPolicy(true); // else a released lock stays in memory until its deadline
    }

    private Threads() {}

    /** A pool for short requests, of which very many can be due at once. It has no threads while it is idle. */
    static Executor bounded(int threads) {
        var pool = new ThreadPoolExecutor(threads, threads, 1, TimeUnit.MINUTES, new LinkedBlockingQueue<>(), Threads::daemon);
        pool.allowCoreThreadTimeOut(true);
        return pool;
    }

    /** Runs work later, which may block. */
    static Future<?> after(long nanos, Runnable work) { return TIMER.schedule(() -> POOL.execute(work), nanos, TimeUnit.NANOSECONDS); }

    /** Returns whether the event came in time. An interrupt does not end the wait. */
    static boolean await(CompletableFuture<?> event, Duration patience) {
        var done = new CountDownLatch(1);
        event.whenComplete((result, error) -> done.countDown());
        long end = System.nanoTime() + patience.toNanos();
        uninterruptibly(() -> done.await(end - System.nanoTime(), TimeUnit.NANOSECONDS));
        return event.isDone();
    }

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
