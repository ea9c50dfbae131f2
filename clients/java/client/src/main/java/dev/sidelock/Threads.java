package dev.sidelock;

import java.time.Duration;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.CountDownLatch;
import java.util.concurrent.Future;
import java.util.concurrent.ScheduledThreadPoolExecutor;
import java.util.concurrent.TimeUnit;

/** The threads behind all locks. They keep no process alive. */
final class Threads {
    /** So long after their last use, connections are closed. Threads follow, and then nothing refers to the package's classes. */
    static final Duration IDLE_MAX = Duration.ofSeconds(10);
    /** For each sidecar, one extends deadlines. Others run the app's callbacks, which may block. */
    static final Pool POOL = Pool.unbounded();
    /** Never waits for anything, so that each deadline is noticed in time. */
    static final ScheduledThreadPoolExecutor TIMER = Pool.timer();

    private Threads() {}

    /**
     * Completes the event with null, unless that happens sooner. Its callbacks must not block. Not {@code completeOnTimeout}: the
     * JDK's timer thread never ends, and keeps the class loader of the code that started it.
     */
    static <T> CompletableFuture<T> completeAfter(CompletableFuture<T> event, long nanos) {
        if (event.isDone()) return event;
        var alarm = TIMER.schedule(() -> event.complete(null), nanos, TimeUnit.NANOSECONDS);
        event.whenComplete((value, error) -> alarm.cancel(false));
        return event;
    }

    /** Runs work later, which may block. */
    static Future<?> after(long nanos, Runnable work) { return TIMER.schedule(() -> POOL.execute(work), nanos, TimeUnit.NANOSECONDS); }

    /** Not {@code get}, which on a thread of a {@code ForkJoinPool} can run other tasks meanwhile. */
    static void await(CompletableFuture<?> event) throws InterruptedException {
        if (event.isDone()) return;
        var done = new CountDownLatch(1);
        event.whenComplete((result, error) -> done.countDown());
        done.await();
    }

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
}
