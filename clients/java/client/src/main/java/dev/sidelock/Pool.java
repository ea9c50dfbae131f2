package dev.sidelock;

import java.security.AccessController;
import java.security.PrivilegedAction;
import java.time.Duration;
import java.util.List;
import java.util.concurrent.BlockingQueue;
import java.util.concurrent.LinkedBlockingQueue;
import java.util.concurrent.ScheduledThreadPoolExecutor;
import java.util.concurrent.SynchronousQueue;
import java.util.concurrent.ThreadPoolExecutor;
import java.util.concurrent.TimeUnit;
import java.util.concurrent.locks.LockSupport;
import java.util.function.Function;

/** Daemon threads that end when idle. All callers share them, so they have nothing of the caller that happened to start them. */
final class Pool extends ThreadPoolExecutor {
    /** Longer than the pause between two renewals of a default lease. */
    private static final Duration KEEP_ALIVE = Duration.ofSeconds(5);
    private static final Duration END_WAIT_MAX = Duration.ofSeconds(1);
    private static final String NAME = "sidelock";
    private static final ClassLoader LOADER = Pool.class.getClassLoader();

    private Pool(int coreThreads, int threads, BlockingQueue<Runnable> queue) {
        super(coreThreads, threads, KEEP_ALIVE.toNanos(), TimeUnit.NANOSECONDS, queue, Pool::newPoolThread);
        allowCoreThreadTimeOut(true);
    }

    /** For tasks that may block. */
    static Pool unbounded() { return new Pool(0, Integer.MAX_VALUE, new SynchronousQueue<>()); }

    /** For short requests, of which very many can be due at once. */
    static Pool bounded(int threads) { return new Pool(threads, threads, new LinkedBlockingQueue<>()); }

    /** Its thread stays while a task is planned. */
    static ScheduledThreadPoolExecutor timer() {
        var timer = new ScheduledThreadPoolExecutor(1, Pool::newPoolThread);
        timer.setRemoveOnCancelPolicy(true); // else a released lock stays in memory until its deadline
        timer.setKeepAliveTime(KEEP_ALIVE.toNanos(), TimeUnit.NANOSECONDS);
        timer.allowCoreThreadTimeOut(true);
        return timer;
    }

    @Override protected void afterExecute(Runnable task, Throwable error) { Thread.currentThread().setContextClassLoader(LOADER); }

    /** Ends the idle threads now, and waits for that: an application server reports threads that outlive a deployment. */
    static synchronized void endIdleThreads(List<ThreadPoolExecutor> pools) {
        long end = System.nanoTime() + END_WAIT_MAX.toNanos();
        for (var pool : pools) pool.setKeepAliveTime(1, TimeUnit.MILLISECONDS);
        while (pools.stream().anyMatch(Pool::hasIdleThreads) && end - System.nanoTime() > 0) LockSupport.parkNanos(200_000);
        for (var pool : pools) pool.setKeepAliveTime(KEEP_ALIVE.toNanos(), TimeUnit.NANOSECONDS);
    }

    private static boolean hasIdleThreads(ThreadPoolExecutor pool) {
        return pool.getQueue().isEmpty() && pool.getPoolSize() > pool.getActiveCount();
    }

    /** A thread outside all pools, not yet started, that ignores interrupts: an interrupt closes the channel that a thread reads. */
    static Thread newStreamThread(Runnable work) {
        return newThread(group -> new Thread(group, work, NAME, 0, false) {
            @Override public void interrupt() { /* ignored */ }
        });
    }

    private static Thread newPoolThread(Runnable work) { return newThread(group -> new Thread(group, work, NAME, 0, false)); }

    /** Before Java 24, a new thread also keeps the class loaders of all code on its creator's stack, up to a privileged call. */
    @SuppressWarnings("removal")
    private static Thread newThread(Function<ThreadGroup, Thread> make) {
        if (Runtime.version().feature() >= 24) return inheritingNothing(make);
        return AccessController.doPrivileged((PrivilegedAction<Thread>) () -> inheritingNothing(make));
    }

    private static Thread inheritingNothing(Function<ThreadGroup, Thread> make) {
        var group = Thread.currentThread().getThreadGroup();
        while (group.getParent() != null) group = group.getParent();
        var thread = make.apply(group);
        thread.setContextClassLoader(LOADER);
        thread.setPriority(Thread.NORM_PRIORITY);
        thread.setDaemon(true);
        return thread;
    }
}
