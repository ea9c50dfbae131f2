package dev.sidelock;

import java.io.IOException;
import java.nio.channels.spi.AbstractInterruptibleChannel;

/**
 * Runs an action before {@link Thread#interrupt} returns to its caller, although the interrupted thread may wake much later. This
 * is a channel because the JDK closes only channels at that moment.
 */
final class InterruptHook extends AbstractInterruptibleChannel {
    private final Runnable action;

    private InterruptHook(Runnable action) { this.action = action; }

    /** The wait must use no channel. The action runs once if this throws, in either thread, and must not block. */
    static void during(Threads.Call<?> wait, Runnable action) throws InterruptedException {
        try {
            new InterruptHook(action).awaitHooked(wait);
        } catch (IOException closedByInterrupt) {
            Thread.interrupted();
            throw new InterruptedException();
        }
    }

    private void awaitHooked(Threads.Call<?> wait) throws IOException, InterruptedException {
        begin();
        try {
            wait.run();
        } catch (InterruptedException interrupted) {
            close(); // this thread may reach end() before the interrupting one looks for a channel
            throw interrupted;
        } finally {
            end(true);
        }
    }

    @Override protected void implCloseChannel() { action.run(); }
}
