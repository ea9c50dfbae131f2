package dev.sidelock;

import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertFalse;
import static org.junit.jupiter.api.Assertions.assertNull;
import static org.junit.jupiter.api.Assertions.assertThrows;

import dev.sidelock.testing.Cluster;
import java.time.Duration;
import java.util.List;
import java.util.UUID;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.CopyOnWriteArrayList;
import java.util.concurrent.Flow;
import java.util.concurrent.Future;
import java.util.concurrent.FutureTask;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.Timeout;
import org.junit.jupiter.params.ParameterizedTest;
import org.junit.jupiter.params.provider.ValueSource;

/** What a release means for the work under a lock. */
@Timeout(value = 120, threadMode = Timeout.ThreadMode.SEPARATE_THREAD)
class ReleaseTest {
    private final Client client = new Client();
    private final String name = "release/" + UUID.randomUUID();
    private final Request request = Request.of(name);
    private final List<String> steps = new CopyOnWriteArrayList<>();

    /** Queues the next holder. */
    private Future<?> successor() throws InterruptedException {
        var next = Threads.POOL.submit(() -> client.withLock(request.waitForever(), lock -> steps.add("the next one works")));
        Cluster.awaitQueue(client, name, 1);
        return next;
    }

    private String stillHeld(Lock lock) {
        try {
            return client.verify(name, lock.token()) ? "held" : "free";
        } catch (InterruptedException interrupted) {
            throw new AssertionError(interrupted);
        }
    }

    @Test void a_release_from_elsewhere_signals_before_it_frees() throws Exception {
        try (var lock = client.lock(request)) {
            lock.lost().thenAccept(loss -> steps.add(loss.code + " " + loss.reason + " while " + stillHeld(lock)));
            var next = successor();
            Threads.POOL.submit(lock::release).get();
            next.get();
        }
        assertEquals(List.of("claim-lost released while held", "the next one works"), steps);
    }

    @Test void the_owners_release_calls_no_callback() throws Exception {
        var plain = client.lock(request);
        var lost = plain.lost();
        plain.release();
        Threads.POOL.submit(plain::release).get();
        assertFalse(lost.isDone());
        assertFalse(client.withLock(request, lock -> lock).lost().isDone(), "nor does the end of a block");
        var handedOver = client.lock(request);
        Threads.POOL.submit(handedOver::releaseAsync).get().get();
        assertFalse(handedOver.lost().isDone());
    }

    @ParameterizedTest @ValueSource(booleans = {false, true})
    void a_release_from_elsewhere_waits_for_the_block_which_does_not_fail(boolean isDurable) throws Exception {
        var others = new CopyOnWriteArrayList<Future<?>>();
        assertNull(client.withLock(isDurable ? request.durable().ttl(Duration.ofHours(1)) : request, lock -> {
            others.add(successor());
            var hook = Threads.POOL.submit(lock::release);
            others.add(hook);
            steps.add(lock.lost().get().reason);
            steps.add("cleans up while " + stillHeld(lock));
            assertFalse(hook.isDone());
            lock.check();
            return "went on";
        }));
        for (var other : others) other.get();
        assertEquals(List.of("released", "cleans up while held", "the next one works"), steps);
    }

    @Test void a_release_inside_the_work_or_its_callback_does_not_deadlock() throws Exception {
        client.runWithLock(request, lock -> {
            lock.release();
            assertEquals("free", stillHeld(lock));
        });
        client.runWithLock(request, lock -> {
            var stopped = new CompletableFuture<Void>();
            lock.lost().thenRun(lock::release).thenRun(() -> stopped.complete(null));
            Threads.POOL.execute(lock::release);
            stopped.get();
            assertEquals("held", stillHeld(lock));
        });
    }

    @ParameterizedTest @ValueSource(booleans = {false, true})
    void work_that_waits_for_the_releasing_thread_ends(boolean isDurable) throws Exception {
        assertEquals("done", client.withLock(isDurable ? request.durable().ttl(Duration.ofHours(1)) : request, lock -> {
            lock.lost().thenAccept(loss -> steps.add(loss.reason + " while " + stillHeld(lock)));
            var next = successor();
            Threads.POOL.submit(() -> lock.stopAndFree("released", Duration.ofMillis(1))).get();
            next.get();
            return "done";
        }));
        assertEquals(List.of("released while held", "the next one works"), steps);
    }

    @Test void a_call_that_cannot_wait_frees_the_lock_later() throws Exception {
        client.runWithLock(request, lock -> {
            var next = successor();
            lock.stopAndFree("released", Duration.ofMillis(1));
            next.get();
        });
    }

    @Test void a_stage_loses_its_lock_to_a_release_but_not_to_a_cancel() throws Exception {
        CompletableFuture<Lock> cancelled = new CompletableFuture<>(), released = new CompletableFuture<>();
        var work = new CompletableFuture<String>();
        var first = client.withLockAsync(request, lock -> { cancelled.complete(lock); return work; });
        var second = client.withLockAsync(Request.of(name + "/other"), lock -> { released.complete(lock); return work; });
        var signal = cancelled.get().lost();
        first.cancel(false);
        signal.get();
        released.get().releaseAsync().get();
        assertEquals("released", released.get().lost().getNow(null).reason);
        client.lock(Request.of(name + "/other")).release();
        assertEquals("held", stillHeld(cancelled.get()));
        work.complete("done");
        assertEquals("done", second.get());
    }

    @Test void a_block_keeps_its_lock_for_the_future_that_it_returns_also_against_its_own_thread() throws Exception {
        var work = new CompletableFuture<String>();
        var result = client.withLock(request.reentrant(), lock -> work);
        assertThrows(LockException.class, () -> client.withLock(request.reentrant(), lock -> steps.add("another task works")));
        work.complete("done");
        assertEquals("done", result.get());
        client.lock(request).release();
    }

    @Test void a_block_keeps_its_lock_for_other_kinds_of_futures() throws Exception {
        var task = new FutureTask<>(() -> steps.add("the task works"));
        client.withLock(request, lock -> task);
        var next = successor();
        task.run();
        next.get();
        var work = new CompletableFuture<String>();
        client.withLock(request, lock -> work.minimalCompletionStage());
        next = successor();
        work.completeAsync(() -> "" + steps.add("the stage works"));
        next.get();
        assertEquals(List.of("the task works", "the next one works", "the stage works", "the next one works"), steps);
    }

    @Test void a_future_whose_thread_waits_for_the_same_lock_is_signalled_instead() throws Exception {
        client.withLock(request, lock -> {
            lock.lost().thenAccept(loss -> steps.add(loss.reason + " while " + stillHeld(lock)));
            var child = new FutureTask<>(() -> client.withLock(request.waitForever(), own -> steps.add("the child works")));
            new Thread(child).start();
            Cluster.awaitQueue(client, name, 1);
            return child;
        }).get();
        assertEquals(List.of("released while held", "the child works"), steps);
    }

    @Test void a_publisher_is_refused() throws Exception {
        Flow.Publisher<String> publisher = subscriber -> steps.add("works");
        assertEquals("invalid-request", assertThrows(LockException.class, () -> client.withLock(request, lock -> publisher)).code);
        client.lock(request).release();
    }

    @Test void a_real_loss_still_fails_the_block() {
        var error = assertThrows(LockException.class, () -> client.runWithLock(request, lock -> {
            Cluster.breakLock(name, true);
            lock.lost().get();
            lock.check();
        }));
        assertEquals("broken", error.reason);
    }
}
