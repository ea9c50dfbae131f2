package dev.sidelock;

import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertFalse;
import static org.junit.jupiter.api.Assertions.assertThrows;
import static org.junit.jupiter.api.Assertions.assertTrue;

import dev.sidelock.testing.Cluster;
import java.io.IOException;
import java.time.Duration;
import java.util.List;
import java.util.UUID;
import java.util.concurrent.Callable;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.CopyOnWriteArrayList;
import java.util.concurrent.ExecutionException;
import java.util.concurrent.FutureTask;
import java.util.concurrent.TimeUnit;
import java.util.function.UnaryOperator;
import java.util.regex.Pattern;
import java.util.stream.Stream;
import org.junit.jupiter.api.AfterEach;
import org.junit.jupiter.api.BeforeEach;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.Timeout;

/** Calls whose response comes on the client's stream. Each test begins with another client that holds the lock. */
@Timeout(value = 120, threadMode = Timeout.ThreadMode.SEPARATE_THREAD)
class OutcomeTest {
    private static final String ACCEPTED = "HTTP/1.1 202", OUTCOME = "event: outcome", STREAM = "/events HTTP";
    private static final Pattern CLAIM = Pattern.compile("PUT /v1/claims/(\\w+)");

    private final Client other = new Client();
    private final String name = "outcome/" + UUID.randomUUID();
    private final Request request = Request.of(name).waitForever(), durable = request.durable().ttl(Duration.ofHours(1));
    /** What has passed the relay in both directions, before any change. */
    private final List<String> passed = new CopyOnWriteArrayList<>();
    private volatile UnaryOperator<String> change = text -> text;
    private Relay relay;
    private Client client;
    private Lock held;

    @BeforeEach void hold() throws Exception {
        UnaryOperator<String> pass = text -> {
            passed.add(text);
            return change.apply(text);
        };
        relay = new Relay(pass, pass);
        client = relay.client();
        held = other.lock(request);
    }

    @AfterEach void stopRelay() throws IOException { relay.close(); }

    private long count(String part) { return passed.stream().filter(text -> text.contains(part)).count(); }

    private void await(String part, int times) throws InterruptedException {
        while (count(part) < times) Thread.sleep(5);
    }

    private List<String> claimIds() { return passed.stream().flatMap(text -> CLAIM.matcher(text).results()).map(it -> it.group(1)).toList(); }

    /** Drops {@code abandon}, and delays the DELETE of a cancelled claim. */
    private static String slowCancellations(String text) {
        if (text.contains("?unused=true")) new CompletableFuture<>().completeOnTimeout(null, 1, TimeUnit.SECONDS).join();
        return text.contains("\"abandon\"") ? null : text;
    }

    /** Returns when the call has got its 202. */
    private CompletableFuture<Long> beginWait(Request kind) throws InterruptedException {
        int before = (int) count(ACCEPTED);
        var token = client.withLockAsync(kind, lock -> CompletableFuture.completedFuture(lock.token()));
        await(ACCEPTED, before + 1);
        return token;
    }

    @Test void a_refusal_on_the_stream_names_the_holder() {
        var error = assertThrows(LockException.class, () -> client.lock(request.waitFor(Duration.ofSeconds(3))));
        assertEquals(List.of("wait-timeout", ProcessHandle.current().pid()), List.of(error.code, error.holder.pid()));
        assertEquals(1, count(OUTCOME));
    }

    @Test void an_outcome_can_overtake_its_202() throws Exception {
        change = text -> {
            if (text.startsWith(ACCEPTED)) {
                held.release();
                while (client.keeper().stream().outcomes.arePending()) Thread.yield();
            }
            return text;
        };
        client.lock(request).release();
        assertEquals(List.of(1L, 1L, 1L), List.of(count("PUT "), count(ACCEPTED), count(OUTCOME)));
    }

    @Test void a_renewal_cancels_the_waits_even_if_no_delete_arrives() throws Exception {
        change = text -> text.startsWith("DELETE") ? null : text;
        var waiters = List.of(beginWait(request), beginWait(durable));
        Cluster.awaitQueue(other, name, 2);
        waiters.forEach(waiter -> waiter.cancel(false));
        Cluster.awaitQueue(other, name, 0);
        await("?unused=true", 2);
        assertTrue(count("\"abandon\"") > 0);
    }

    @Test void a_release_waits_for_an_earlier_cancellation_of_its_own_lock_but_not_for_ever() throws Exception {
        held.release();
        var own = client.lock(durable);
        var waiter = beginWait(durable);
        change = OutcomeTest::slowCancellations;
        long began = System.nanoTime();
        waiter.cancel(false);
        own.release();
        long waitedMin = Duration.ofMillis(200).toNanos(), took = System.nanoTime() - began;
        assertTrue(took > waitedMin);
        // On a busy machine, only some releases are quick.
        for (int tries = 1; took > waitedMin; tries++) {
            assertTrue(tries <= 40, "the release of another lock waits too");
            var unrelated = client.lock(Request.of(name + "/other").durable());
            began = System.nanoTime();
            unrelated.release();
            took = System.nanoTime() - began;
        }
    }

    @Test void a_release_by_id_waits_for_earlier_cancellations() throws Exception {
        held.release();
        var own = client.lock(durable);
        assertWaitsForCancellation(() -> client.release(own.claimId()));
    }

    @Test void the_release_of_a_lock_that_was_taken_over_waits_for_earlier_cancellations() throws Exception {
        held.release();
        assertWaitsForCancellation(client.renew(client.lock(durable).claimId(), null)::release);
    }

    @Test void a_release_does_not_wait_for_a_cancelled_claim_that_is_deleted() throws Exception {
        change = text -> text.contains("\"abandon\"") ? null : text;
        beginWait(durable).cancel(false);
        await("\"abandon\"", 1);
        // On a busy machine, only some releases are quick.
        for (long tries = 1, took = Long.MAX_VALUE; took > Duration.ofMillis(200).toNanos(); tries++) {
            assertTrue(tries <= 10, "each release waits");
            var own = client.lock(Request.of(name + "/other").durable());
            long began = System.nanoTime();
            client.release(own.claimId());
            took = System.nanoTime() - began;
        }
    }

    @Test void a_release_waits_for_the_cancellation_of_a_thread_that_has_just_been_interrupted() throws Exception {
        assertReleaseWaitsAfterInterrupt(() -> client.lock(durable));
    }

    @Test void a_release_waits_for_the_cancellation_of_a_candidate_that_has_just_been_interrupted() throws Exception {
        assertReleaseWaitsAfterInterrupt(() -> client.election(name).campaign("me"));
    }

    @Test void a_release_waits_for_the_cancellation_of_an_interrupted_thread_that_has_not_read_its_202() throws Exception {
        held.release();
        var own = client.lock(durable);
        change = text -> text.startsWith(ACCEPTED) ? null : slowCancellations(text);
        var call = new FutureTask<>(() -> client.lock(durable));
        var waiter = new Thread(call);
        waiter.start();
        await(ACCEPTED, 1);
        while (!waiter.getStackTrace()[0].getMethodName().equals("read0")) Thread.sleep(5);
        // The monitor holds the waiter back, as a busy machine does.
        synchronized (client.keeper()) {
            long began = System.nanoTime();
            waiter.interrupt();
            own.release();
            assertTrue(System.nanoTime() - began > Duration.ofMillis(200).toNanos());
        }
        assertEquals(InterruptedException.class, assertThrows(ExecutionException.class, call::get).getCause().getClass());
        other.lock(request).release();
    }

    private void assertReleaseWaitsAfterInterrupt(Callable<Lock> wait) throws Exception {
        held.release();
        var own = client.lock(durable);
        var call = new FutureTask<>(wait);
        var waiter = new Thread(call);
        waiter.start();
        await(ACCEPTED, 1);
        while (waiter.getState() != Thread.State.WAITING) Thread.sleep(5);
        change = OutcomeTest::slowCancellations;
        long began = System.nanoTime();
        waiter.interrupt();
        own.release();
        assertTrue(System.nanoTime() - began > Duration.ofMillis(200).toNanos());
        assertEquals(InterruptedException.class, assertThrows(ExecutionException.class, call::get).getCause().getClass());
    }

    private void assertWaitsForCancellation(Runnable release) throws Exception {
        var waiter = beginWait(durable);
        change = OutcomeTest::slowCancellations;
        long began = System.nanoTime();
        waiter.cancel(false);
        release.run();
        assertTrue(System.nanoTime() - began > Duration.ofMillis(200).toNanos());
    }

    @Test void only_one_release_in_a_second_waits_for_cancellations_while_another_call_wants_the_lock() throws Exception {
        held.release();
        change = OutcomeTest::slowCancellations;
        // On a busy machine, only some releases are quick.
        for (long tries = 1, waitedMin = Duration.ofMillis(200).toNanos(), took = Long.MAX_VALUE; took > waitedMin; tries++) {
            assertTrue(tries <= 10, "each release waits");
            var readers = List.of(client.lock(durable.mode("shared")), client.lock(durable.mode("shared")));
            var cancelled = beginWait(durable);
            var next = beginWait(durable);
            long began = System.nanoTime();
            cancelled.cancel(false);
            readers.get(0).release();
            assertTrue(System.nanoTime() - began > waitedMin);
            began = System.nanoTime();
            readers.get(1).release();
            took = System.nanoTime() - began;
            next.get();
        }
    }

    @Test void concurrent_releases_wait_for_a_cancellation_while_another_call_wants_the_lock() throws Exception {
        held.release();
        change = OutcomeTest::slowCancellations;
        var readers = List.of(client.lock(durable.mode("shared")), client.lock(durable.mode("shared")));
        var cancelled = beginWait(durable);
        var next = beginWait(durable);
        long began = System.nanoTime();
        cancelled.cancel(false);
        var releases = readers.stream().map(it -> CompletableFuture.runAsync(it::release, work -> new Thread(work).start()));
        CompletableFuture.anyOf(releases.toArray(CompletableFuture<?>[]::new)).get();
        assertTrue(System.nanoTime() - began > Duration.ofMillis(200).toNanos());
        next.get();
    }

    @Test void a_grant_that_crosses_a_cancellation_is_released() throws Exception {
        var waiter = beginWait(durable);
        change = text -> text.contains(OUTCOME) ? null : text;
        held.release();
        await(OUTCOME, 1);
        waiter.cancel(false);
        other.lock(request).release();
    }

    @Test void a_waiter_keeps_its_claim_and_its_place_when_the_stream_breaks() throws Exception {
        // Without this header, the sidecar would take the end of the stream for the death of the process.
        change = text -> text.replace("\r\nHost:", "\r\nVia: 1.1 relay\r\nHost:");
        var first = beginWait(request);
        Cluster.awaitQueue(other, name, 1);
        var second = other.withLockAsync(request, lock -> CompletableFuture.completedFuture(lock.token()));
        Cluster.awaitQueue(other, name, 2);
        relay.cut();
        await(ACCEPTED, 2);
        held.release();
        assertTrue(first.get() < second.get());
        assertEquals(2, count(STREAM));
        assertEquals(1, claimIds().stream().distinct().count());
    }

    @Test void an_outcome_that_the_reader_cannot_parse_is_asked_for_again() throws Exception {
        var waiter = beginWait(request);
        change = text -> text.contains(OUTCOME) ? text.replace("\"status\":", "\"status\"x").replace("\"body\":{", "\"body\":x") : text;
        held.release();
        assertTrue(waiter.get() > held.token());
        assertTrue(count("PUT ") > 1);
        assertEquals(1, count(STREAM));
    }

    @Test void a_retired_stream_stays_open_until_its_durable_waiter_has_the_lock() throws Exception {
        var waiter = beginWait(durable);
        var retired = client.keeper().stream();
        client.keeper().retireStream(retired);
        assertFalse(retired.isClosed());
        held.release();
        assertTrue(waiter.get() > held.token());
        assertEquals(1, count(ACCEPTED));
        while (!retired.isClosed()) Thread.sleep(10);
    }

    @Test void a_connection_that_was_in_use_when_the_address_moved_is_not_used_again() throws Exception {
        change = text -> {
            if (text.startsWith("PUT")) client.keeper().retireStream(client.keeper().stream());
            return text;
        };
        assertTrue(client.tryLock(Request.of(name)).isEmpty());
        client.read(name);
        assertTrue(relay.firstRequests.stream().anyMatch(text -> text.startsWith("GET /v1/locks/")), relay.firstRequests.toString());
    }

    @Test void a_durable_claim_goes_on_without_the_stream_at_a_sidecar_that_lacks_it() throws Exception {
        change = text -> text.replaceFirst("^(PUT \\S+client=)\\w+", "$1unknown");
        var waiter = client.lockAsync(durable);
        Cluster.awaitQueue(other, name, 1);
        held.release();
        waiter.get().release();
        assertEquals(List.of(1L, 1L, 1L, 2L), List.of(count(STREAM), count("HTTP/1.1 404"), count("stream-outcome="), count("PUT ")));
    }

    @Test void at_an_older_sidecar_each_wait_blocks_outside_the_limit() throws Exception {
        change = text -> text.replace(", stream-outcomes", "");
        var waiters = Stream.generate(() -> client.withLockAsync(request, CompletableFuture::completedFuture)).limit(260).toList();
        Cluster.awaitQueue(other, name, waiters.size());
        client.lock(Request.of(name + "/free")).release();
        held.release();
        for (var waiter : waiters) waiter.get();
        assertEquals(0, count("stream-outcome="));
    }

    @Test void a_time_limit_that_has_passed_in_a_frozen_process_leaves_time_to_read() throws Exception {
        var expired = new CompletableFuture<Void>();
        var limit = TimeLimit.after(Duration.ofMinutes(-1).toNanos(), () -> expired.complete(null));
        Threads.TIMER.submit(() -> {}).get(); // runs after the limit's alarm
        assertTrue(limit.cancel());
        assertFalse(expired.isDone());
    }
}
