package dev.sidelock;

import static java.util.concurrent.TimeUnit.MILLISECONDS;
import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertFalse;
import static org.junit.jupiter.api.Assertions.assertInstanceOf;
import static org.junit.jupiter.api.Assertions.assertThrows;
import static org.junit.jupiter.api.Assertions.assertTrue;

import dev.sidelock.testing.Cluster;
import java.io.IOException;
import java.time.Duration;
import java.util.ArrayList;
import java.util.List;
import java.util.UUID;
import java.util.concurrent.CancellationException;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.ExecutionException;
import java.util.concurrent.LinkedBlockingQueue;
import java.util.concurrent.TimeUnit;
import java.util.concurrent.TimeoutException;
import java.util.concurrent.locks.LockSupport;
import java.util.function.Consumer;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.Timeout;

/** Timeouts and cancellations of futures that the package has not made, or that depend on its own. */
@Timeout(value = 120, threadMode = Timeout.ThreadMode.SEPARATE_THREAD)
class GiveUpTest {
    private final Client client = new Client();
    private final String name = "give-up/" + UUID.randomUUID();
    /** A lock that is left behind fails the test, instead of expiring. */
    private final Request request = Request.of(name).ttl(Duration.ofHours(1)).waitForever();

    private interface Use<T> {
        void accept(T future) throws Exception;
    }

    private static void timeOut(CompletableFuture<?> future) {
        assertInstanceOf(TimeoutException.class, assertThrows(ExecutionException.class, future.orTimeout(1, MILLISECONDS)::get).getCause());
    }

    private static void leave(CompletableFuture<?> future) { assertThrows(TimeoutException.class, () -> future.get(1, MILLISECONDS)); }

    /** The future waits behind a holder while the app uses it, and is then granted. */
    private CompletableFuture<Lock> grantAfter(Request wanted, Use<CompletableFuture<Lock>> use) throws Exception {
        var holder = client.lock(request);
        var future = client.lockAsync(wanted);
        Cluster.awaitQueue(client, name, 1);
        use.accept(future);
        holder.release();
        return future;
    }

    private static <T> Client.Work<CompletableFuture<T>, Exception> enter(CompletableFuture<Lock> entered, CompletableFuture<T> stage) {
        return lock -> {
            entered.complete(lock);
            return stage;
        };
    }

    private void awaitFree() throws InterruptedException { client.lock(request).release(); }

    /** Returns a future whose grant was given back: the lock could be taken after it. */
    private CompletableFuture<Lock> paused() throws Exception {
        var future = grantAfter(request, GiveUpTest::leave);
        awaitFree();
        return future;
    }

    private void assertHolds(Lock lock) throws InterruptedException {
        lock.check();
        assertTrue(client.verify(name, lock.token()));
        lock.close();
    }

    @Test void a_grant_that_nobody_awaits_is_given_back() throws Exception {
        List<Use<CompletableFuture<Lock>>> ways = List.of(
            GiveUpTest::leave,
            future -> timeOut(future.thenCompose(Lock::releaseAsync)),
            future -> future.thenAcceptAsync(Lock::close).cancel(true),
            future -> future.thenApply(lock -> lock).completeOnTimeout(null, 1, MILLISECONDS).get(),
            future -> timeOut(future.thenApply(lock -> lock).thenCompose(Lock::releaseAsync)),
            future -> future.orTimeout(1, TimeUnit.HOURS).thenAccept(Lock::close).cancel(true),
            future -> timeOut(future.copy()),
            future -> {
                Thread.currentThread().interrupt();
                assertThrows(InterruptedException.class, future::get);
            });
        for (var way : ways) {
            grantAfter(request, way);
            awaitFree();
        }
    }

    @Test void a_grant_that_is_given_back_leaves_no_durable_lock_and_no_minimum_hold() throws Exception {
        for (var kind : List.of(request.durable(), request.minHold(Duration.ofHours(1)))) {
            grantAfter(kind, GiveUpTest::leave);
            awaitFree();
        }
    }

    @Test void the_grant_of_a_try_is_given_back() throws Exception {
        var holder = client.lock(request);
        var attempt = client.tryLockAsync(request);
        Cluster.awaitQueue(client, name, 1);
        timeOut(attempt.thenAccept(lock -> lock.ifPresent(Lock::close)));
        holder.release();
        awaitFree();
        assertHolds(attempt.get().orElseThrow());
    }

    @Test void an_app_that_returns_to_its_future_gets_the_lock() throws Exception {
        assertHolds(paused().get());
        assertHolds(paused().join());
        assertHolds(paused().thenApply(lock -> lock).get());
        var composed = paused();
        assertHolds(CompletableFuture.completedFuture(null).thenCompose(nothing -> composed).get());
        var combined = paused();
        CompletableFuture.allOf(combined).get();
        assertHolds(combined.get());
        var polled = paused();
        while (!polled.isDone()) Thread.sleep(20);
        assertHolds(polled.get());
    }

    @Test void a_future_to_which_nobody_returns_fails() throws Exception {
        var pending = client.pendingLock(request, null);
        var future = Delivery.of(pending, lock -> lock, error -> null, Duration.ZERO);
        leave(future);
        pending.start();
        assertThrows(ExecutionException.class, pending.result::get);
        assertEquals("wait-timeout", ((LockException) assertThrows(ExecutionException.class, future::get).getCause()).code);
        awaitFree();
    }

    @Test void a_paused_campaign_can_be_withdrawn() throws Exception {
        var holder = client.lock(request);
        var election = client.election(name);
        var campaign = election.campaignAsync("value");
        Cluster.awaitQueue(client, name, 1);
        leave(campaign);
        holder.release();
        awaitFree();
        election.resign();
        assertEquals("campaign-withdrawn", ((LockException) assertThrows(ExecutionException.class, campaign::get).getCause()).code);
    }

    @Test void a_lock_that_anybody_may_await_keeps_its_grant() throws Exception {
        var kept = new LinkedBlockingQueue<Lock>();
        List<Use<CompletableFuture<Lock>>> uses = List.of(
            future -> {},
            future -> leave(future.thenAccept(kept::add)),
            future -> timeOut(future.thenAccept(kept::add).copy()),
            future -> {
                future.thenAccept(kept::add);
                timeOut(future.thenRun(() -> {}));
            },
            future -> {
                leave(future);
                CompletableFuture.allOf(future);
            });
        for (var use : uses) {
            var future = grantAfter(request, use);
            while (future.getNumberOfDependents() > 0) Thread.sleep(5); // waits for the grant without using the future
            assertHolds(future.get());
        }
        assertEquals(3, kept.size());
    }

    @Test void a_stage_that_is_cancelled_in_the_queue_of_its_executor_gives_the_lock_back() throws Exception {
        var queue = new LinkedBlockingQueue<Runnable>();
        var stages = new ArrayList<CompletableFuture<Void>>();
        var future = grantAfter(request, waiting -> stages.add(waiting.thenAcceptAsync(Lock::close, queue::add)));
        var task = queue.take();
        stages.get(0).cancel(true);
        task.run();
        awaitFree();
        assertThrows(CancellationException.class, future::join);
    }

    @Test void a_timeout_after_the_app_has_got_the_lock_releases_nothing() throws Exception {
        var got = new CompletableFuture<Lock>();
        var stages = new ArrayList<CompletableFuture<Void>>();
        var future = grantAfter(request, waiting -> stages.add(waiting.thenCompose(lock -> {
            got.complete(lock);
            return new CompletableFuture<>();
        })));
        got.get();
        timeOut(stages.get(0));
        assertHolds(future.get());
    }

    @Test void a_get_that_times_out_at_any_moment_leaves_no_claim() throws Exception {
        for (long nanos = 20_000; nanos < 20_000_000; nanos += nanos / 8) {
            try {
                client.lockAsync(request).get(nanos, TimeUnit.NANOSECONDS).close();
            } catch (TimeoutException gaveUp) { /* the next claim shows whether the lock came back */ }
            awaitFree();
        }
    }

    @Test void a_stage_that_is_cancelled_at_any_moment_leaves_no_claim() throws Exception {
        for (long nanos = 5_000; nanos < 5_000_000; nanos += nanos / 8) {
            var stages = new ArrayList<CompletableFuture<Void>>();
            grantAfter(request, future -> stages.add(future.thenAcceptAsync(Lock::close, Threads.POOL)));
            LockSupport.parkNanos(nanos);
            stages.get(0).cancel(true);
        }
        awaitFree();
    }

    @Test void giving_up_on_the_stage_signals_its_work_and_leaves_it_the_lock_for_five_seconds() throws Exception {
        List<Consumer<CompletableFuture<String>>> ways = List.of(stage -> stage.cancel(true), stage -> stage.orTimeout(1, MILLISECONDS),
            stage -> stage.completeOnTimeout("fallback", 1, MILLISECONDS));
        var outcomes = new ArrayList<String>();
        var handOvers = new ArrayList<CompletableFuture<Long>>();
        for (var way : ways) {
            var own = request.with("lock", name + "/" + outcomes.size());
            var stage = new CompletableFuture<String>();
            var entered = new CompletableFuture<Lock>();
            var result = client.withLockAsync(own, enter(entered, stage));
            while (stage.getNumberOfDependents() == 0) Thread.sleep(5);
            long began = System.nanoTime();
            way.accept(stage);
            outcomes.add(result.exceptionally(error -> error.getClass().getSimpleName()).get());
            assertEquals("released", entered.get().lost().getNow(null).reason);
            handOvers.add(client.withLockAsync(own, lock -> CompletableFuture.completedFuture(System.nanoTime() - began)));
        }
        assertEquals(List.of("CancellationException", "TimeoutException", "fallback"), outcomes);
        for (var waited : handOvers) assertTrue(waited.get() >= Lock.BLOCK_WAIT_MAX.toNanos());
    }

    @Test void a_timeout_of_the_future_that_a_block_returns_signals_too() throws Exception {
        var stage = new CompletableFuture<String>();
        var entered = new CompletableFuture<Lock>();
        var result = client.withLock(request, enter(entered, stage));
        timeOut(stage);
        assertThrows(ExecutionException.class, result::get);
        assertTrue(entered.get().lost().isDone());
    }

    @Test void an_ordinary_failure_and_the_timeout_of_a_durable_block_signal_nothing() throws Exception {
        CompletableFuture<Lock> failed = new CompletableFuture<>(), durable = new CompletableFuture<>();
        assertThrows(ExecutionException.class,
            client.withLockAsync(request, enter(failed, CompletableFuture.failedFuture(new IOException())))::get);
        assertThrows(ExecutionException.class,
            client.withLockAsync(request.durable(), enter(durable, new CompletableFuture<>().orTimeout(1, MILLISECONDS)))::get);
        assertFalse(failed.get().lost().isDone() || durable.get().lost().isDone());
        assertTrue(client.verify(name, durable.get().token()));
        durable.get().release();
    }
}
