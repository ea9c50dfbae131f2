package dev.sidelock;

import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertFalse;
import static org.junit.jupiter.api.Assertions.assertThrows;
import static org.junit.jupiter.api.Assertions.assertTrue;

import dev.sidelock.testing.Cluster;
import java.time.Duration;
import java.util.List;
import java.util.UUID;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.CopyOnWriteArrayList;
import java.util.concurrent.Future;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.Timeout;
import org.junit.jupiter.params.ParameterizedTest;
import org.junit.jupiter.params.provider.ValueSource;

/** A release by claim id stops a block of this process before it frees the lock. */
@Timeout(value = 120, threadMode = Timeout.ThreadMode.SEPARATE_THREAD)
class ReleaseByIdTest {
    private final Client client = new Client();
    private final String name = "by-id/" + UUID.randomUUID();
    private final Request request = Request.of(name).ttl(Duration.ofMinutes(1));
    private final List<String> steps = new CopyOnWriteArrayList<>();

    /** Runs a block, which fails unless its lock is durable. */
    private void runBlock(Request request, boolean isDurable, Client.Action<Exception> work) throws Exception {
        if (isDurable) client.runWithLock(request.durable(), work);
        else assertEquals("released", assertThrows(LockException.class, () -> client.runWithLock(request, work)).reason);
    }

    @ParameterizedTest @ValueSource(booleans = {false, true})
    void another_thread_signals_the_block_and_waits_for_it(boolean isDurable) throws Exception {
        var others = new CopyOnWriteArrayList<Future<?>>();
        runBlock(request, isDurable, lock -> {
            others.add(Threads.POOL.submit(() -> client.withLock(request.waitForever(), next -> steps.add("next"))));
            Cluster.awaitQueue(client, name, 1);
            var release = Threads.POOL.submit(() -> client.release(lock.claimId()));
            others.add(release);
            steps.add(lock.lost().get().reason);
            steps.add("held " + client.verify(name, lock.token()) + ", returned " + release.isDone());
            lock.check();
            steps.add("went on");
        });
        for (var other : others) other.get();
        assertEquals(List.of("released", "held true, returned false", "next"), steps);
    }

    @Test void the_stage_of_an_asynchronous_block_is_awaited() throws Exception {
        var entered = new CompletableFuture<Lock>();
        var work = new CompletableFuture<String>();
        var block = client.withLockAsync(request.durable(), lock -> {
            entered.complete(lock);
            return work;
        });
        var lock = entered.get();
        var release = Threads.POOL.submit(() -> client.release(lock.claimId()));
        lock.lost().get();
        assertTrue(client.verify(name, lock.token()));
        work.complete("done");
        release.get();
        assertEquals("done", block.get());
        assertFalse(client.verify(name, lock.token()));
    }

    @Test void a_block_that_waits_for_the_release_keeps_a_short_lease_until_then() throws Exception {
        runBlock(request.ttl(Duration.ofSeconds(3)), false, lock -> {
            long before = lock.deadline();
            Threads.POOL.submit(() -> client.release(lock.claimId())).get();
            assertTrue(lock.deadline() - before > 0);
            assertFalse(client.verify(name, lock.token()));
        });
    }

    @ParameterizedTest @ValueSource(booleans = {false, true})
    void a_block_frees_its_own_claim_at_once(boolean isDurable) throws Exception {
        runBlock(request, isDurable, lock -> {
            client.release(lock.claimId());
            assertFalse(client.verify(name, lock.token()));
            assertEquals("released", assertThrows(LockException.class, lock::check).reason);
        });
    }
}
