package dev.sidelock;

import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertFalse;
import static org.junit.jupiter.api.Assertions.assertInstanceOf;
import static org.junit.jupiter.api.Assertions.assertNull;
import static org.junit.jupiter.api.Assertions.assertThrows;
import static org.junit.jupiter.api.Assertions.assertTrue;

import dev.sidelock.testing.Cluster;
import java.io.IOException;
import java.nio.file.Path;
import java.time.Duration;
import java.util.ArrayList;
import java.util.Arrays;
import java.util.List;
import java.util.UUID;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.ExecutionException;
import java.util.concurrent.Future;
import java.util.concurrent.atomic.AtomicBoolean;
import java.util.concurrent.atomic.AtomicInteger;
import java.util.concurrent.locks.LockSupport;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.Timeout;
import org.junit.jupiter.api.io.TempDir;

/** The forms that return a future. */
@Timeout(value = 120, threadMode = Timeout.ThreadMode.SEPARATE_THREAD)
class AsyncTest {
    private final Client client = new Client();
    private final String name = "async/" + UUID.randomUUID();
    private final Request request = Request.of(name);
    private final CompletableFuture<Lock> entered = new CompletableFuture<>();
    private final CompletableFuture<String> work = new CompletableFuture<>();

    private static Throwable failure(Future<?> call) { return assertThrows(ExecutionException.class, call::get).getCause(); }

    private CompletableFuture<String> block() {
        return client.withLockAsync(request, lock -> {
            entered.complete(lock);
            return work;
        });
    }

    private void assertHeld() throws Exception { assertTrue(client.tryLockAsync(request).get().isEmpty()); }

    @Test void waiters_need_no_threads_and_work_one_after_the_other() throws Exception {
        int count = 300;
        var first = client.lockAsync(request).get();
        AtomicInteger working = new AtomicInteger(), overlaps = new AtomicInteger();
        var blocks = new ArrayList<CompletableFuture<Integer>>();
        for (int number = 0; number < count; number++)
            blocks.add(client.withLockAsync(request.waitForever(), lock -> {
                if (working.incrementAndGet() > 1) overlaps.incrementAndGet();
                return CompletableFuture.supplyAsync(working::decrementAndGet);
            }));
        Cluster.awaitQueue(client, name, count);
        long busy = Thread.getAllStackTraces().values().stream()
            .filter(stack -> Arrays.stream(stack).anyMatch(frame -> frame.getClassName().startsWith("dev.sidelock."))).count();
        assertTrue(busy < 30, busy + " threads");
        first.close();
        for (var block : blocks) block.get();
        assertEquals(0, overlaps.get());
        assertFalse(first.lost().isDone());
    }

    @Test void a_block_holds_its_lock_until_its_stage_is_complete() throws Exception {
        var block = block();
        entered.get();
        assertHeld();
        work.complete("done");
        assertEquals("done", block.get());
        assertFalse(entered.get().lost().isDone());
        client.lock(request).release();
    }

    @Test void a_failed_block_releases_and_passes_the_error_on() throws Exception {
        assertInstanceOf(IOException.class, failure(client.withLockAsync(request, lock -> { throw new IOException(); })));
        work.completeExceptionally(new IOException());
        assertInstanceOf(IOException.class, failure(block()));
        client.lock(request).release();
    }

    @Test void a_cancelled_block_signals_its_work_and_waits_for_it() throws Exception {
        var block = block();
        var lost = entered.get().lost();
        block.cancel(true);
        assertEquals("released", lost.get().reason);
        assertHeld();
        work.complete("stopped");
        client.lock(request.waitForever()).release();
    }

    @Test void a_release_from_elsewhere_waits_for_the_stage_which_does_not_fail() throws Exception {
        var block = block();
        var lock = entered.get();
        var hook = Threads.POOL.submit(lock::release);
        var signal = lock.lost().get();
        assertHeld();
        assertFalse(hook.isDone());
        work.completeExceptionally(signal);
        hook.get();
        assertNull(block.get());
        client.lock(request).release();
    }

    @Test void a_stage_can_wait_for_the_release_of_its_own_durable_lock() throws Exception {
        client.withLockAsync(request.durable().ttl(Duration.ofHours(1)), Lock::releaseAsync).get();
        client.lock(request).release();
    }

    @Test void a_loss_signals_the_work_and_fails_the_block() throws Exception {
        var block = client.withLockAsync(request, lock -> {
            Cluster.breakLock(name, true);
            return lock.lost();
        });
        assertEquals("broken", ((LockException) failure(block)).reason);
    }

    @Test void a_cancelled_waiter_never_works() throws Exception {
        var ran = new AtomicBoolean();
        var first = client.lock(request);
        var block = client.withLockAsync(request.waitForever(), lock -> CompletableFuture.completedFuture(ran.getAndSet(true)));
        var attempt = client.tryLockAsync(request.waitForever());
        Cluster.awaitQueue(client, name, 2);
        block.cancel(true);
        attempt.cancel(true);
        Cluster.awaitQueue(client, name, 0);
        first.release();
        assertFalse(ran.get());
    }

    @Test void a_cancel_at_any_moment_leaves_no_claim() throws Exception {
        var forAnHour = request.ttl(Duration.ofHours(1)).waitForever();
        for (var kind : List.of(forAnHour, forAnHour.durable())) {
            for (long nanos = 20_000; nanos < 20_000_000; nanos += nanos / 2) {
                var pending = client.lockAsync(kind);
                LockSupport.parkNanos(nanos);
                if (!pending.cancel(true)) pending.get().releaseAsync().get();
            }
        }
        client.lock(request.waitForever()).release();
    }

    @Test void a_waiter_outlives_a_restart_of_its_sidecar(@TempDir Path folder) throws Exception {
        try (var cluster = new Cluster(folder)) {
            Cluster.Sidecar restarted = cluster.sidecar(), other = cluster.sidecar();
            var first = other.client().lock(request);
            var waiter = restarted.client().withLockAsync(request.waitForever(), lock -> CompletableFuture.completedFuture(lock.token()));
            Cluster.awaitQueue(other.client(), name, 1);
            cluster.restart(restarted);
            first.release();
            assertTrue(waiter.get() > first.token());
        }
    }

    @Test void refusals_fail_the_future() throws Exception {
        assertEquals("invalid-request", ((LockException) failure(client.lockAsync(request.reentrant()))).code);
        assertEquals("sidecar-unreachable", ((LockException) failure(new Client("unix:/nobody/there").lockAsync(request))).code);
        var first = client.lock(request);
        assertEquals("wait-timeout", ((LockException) failure(client.lockAsync(request.waitFor(Duration.ofMillis(50))))).code);
        first.release();
    }
}
