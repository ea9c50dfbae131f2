package dev.sidelock;

import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertFalse;
import static org.junit.jupiter.api.Assertions.assertThrows;

import java.util.concurrent.CompletableFuture;
import java.util.concurrent.FutureTask;
import java.util.concurrent.atomic.AtomicInteger;
import java.util.concurrent.locks.LockSupport;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.Timeout;

@Timeout(value = 120, threadMode = Timeout.ThreadMode.SEPARATE_THREAD)
class InterruptHookTest {
    private final AtomicInteger runs = new AtomicInteger();
    private final CompletableFuture<Void> event = new CompletableFuture<>();

    private static Thread beginWait(FutureTask<?> call) {
        var waiter = new Thread(call);
        waiter.start();
        while (waiter.getState() != Thread.State.WAITING) Thread.yield();
        return waiter;
    }

    private void awaitEvent() throws InterruptedException { InterruptHook.await(event, runs::incrementAndGet, () -> {}); }

    /** Returns whether the thread is still interrupted. */
    private boolean awaitInterrupt() {
        assertThrows(InterruptedException.class, this::awaitEvent);
        return Thread.interrupted();
    }

    @Test void the_action_has_run_once_when_interrupt_returns() throws Exception {
        for (int round = 1; round <= 200; round++) {
            var call = new FutureTask<>(this::awaitInterrupt);
            beginWait(call).interrupt();
            assertEquals(round, runs.get());
            assertFalse(call.get());
        }
        assertEquals(200, runs.get());
    }

    @Test void an_earlier_interrupt_runs_the_action_too() {
        Thread.currentThread().interrupt();
        assertFalse(awaitInterrupt());
        assertEquals(1, runs.get());
    }

    /** The JDK may close the channel after the thread has woken, handled the interrupt and begun its next wait. */
    @Test void the_late_close_of_a_handled_interrupt_ends_no_wait_and_leaves_a_hook() throws Exception {
        var call = new FutureTask<>(this::awaitInterrupt);
        var waiter = beginWait(call);
        Object first, second;
        while (!((first = LockSupport.getBlocker(waiter)) instanceof InterruptHook)) Thread.yield();
        ((InterruptHook) first).close();
        while (!((second = LockSupport.getBlocker(waiter)) instanceof InterruptHook) || second == first) Thread.yield();
        assertEquals(0, runs.get());
        waiter.interrupt();
        assertEquals(1, runs.get());
        assertFalse(call.get());
    }

    @Test void an_interrupt_after_the_wait_runs_no_action() throws Exception {
        var call = new FutureTask<>(() -> {
            awaitEvent();
            Thread.currentThread().interrupt();
            return null;
        });
        beginWait(call);
        event.complete(null);
        call.get();
        assertEquals(0, runs.get());
    }
}
