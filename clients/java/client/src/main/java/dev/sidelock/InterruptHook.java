package dev.sidelock;

import java.io.IOException;
import java.nio.channels.spi.AbstractInterruptibleChannel;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.locks.LockSupport;

/**
 * Runs an action before {@link Thread#interrupt} returns to its caller, although the interrupted thread may wake much later. This
 * is a channel because the JDK closes only channels at that moment.
 */
final class InterruptHook extends AbstractInterruptibleChannel {
    private final Thread waiter = Thread.currentThread();
    private final Runnable action;
    private volatile boolean hasRun;

    private InterruptHook(Runnable action) { this.action = action; }

    /**
     * Waits for the event, but throws after an interrupt even if the event is over. The action runs once if this throws, in either
     * thread, and must not block. {@code onHooked} runs whenever the hook is in place, before this looks for an interrupt.
     */
    static void await(CompletableFuture<?> event, Runnable action, Runnable onHooked) throws InterruptedException {
        var waiter = Thread.currentThread();
        if (!event.isDone()) event.whenComplete((value, error) -> LockSupport.unpark(waiter));
        do {
            var hook = new InterruptHook(action);
            hook.park(event, onHooked);
            if (Thread.interrupted()) {
                if (!hook.hasRun) action.run();
                throw new InterruptedException();
            }
        } while (!event.isDone());
    }

    /** Leaves the thread interrupted, so that {@link #implCloseChannel} can see it. */
    private void park(CompletableFuture<?> event, Runnable onHooked) {
        try {
            begin();
            try {
                onHooked.run();
                while (!event.isDone() && isOpen() && !waiter.isInterrupted()) LockSupport.park(this);
                if (waiter.isInterrupted()) close(); // this thread may reach end() before the interrupting one looks for a channel
            } finally {
                end(true);
            }
        } catch (IOException closedByInterrupt) { /* only the thread's status counts */ }
    }

    /** {@code interrupt} wakes a thread before it looks for a channel. So it can close a hook after the app has handled that interrupt. */
    @Override protected void implCloseChannel() {
        hasRun = waiter.isInterrupted();
        if (hasRun) action.run();
        else LockSupport.unpark(waiter);
    }
}
