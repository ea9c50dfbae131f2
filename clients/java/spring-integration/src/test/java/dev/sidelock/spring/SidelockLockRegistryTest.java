package dev.sidelock.spring;

import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertFalse;
import static org.junit.jupiter.api.Assertions.assertThrows;
import static org.junit.jupiter.api.Assertions.assertTrue;

import dev.sidelock.Client;
import dev.sidelock.LockException;
import dev.sidelock.testing.Cluster;
import java.nio.file.Path;
import java.time.Duration;
import java.util.HashSet;
import java.util.Set;
import java.util.UUID;
import java.util.concurrent.BlockingQueue;
import java.util.concurrent.Callable;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.CompletionException;
import java.util.concurrent.FutureTask;
import java.util.concurrent.LinkedBlockingQueue;
import java.util.concurrent.TimeUnit;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.Timeout;
import org.junit.jupiter.api.io.TempDir;
import org.junit.jupiter.params.ParameterizedTest;
import org.junit.jupiter.params.provider.ValueSource;
import org.springframework.integration.leader.Context;
import org.springframework.integration.leader.DefaultCandidate;
import org.springframework.integration.support.leader.LockRegistryLeaderInitiator;

/** Against the sidecar in SIDELOCK_URL, which lets apps break locks (`sidelock dev` does). */
@Timeout(60)
class SidelockLockRegistryTest {
    private final String name = "spring/" + UUID.randomUUID();
    /** As in two processes. */
    private final SidelockLockRegistry one = new SidelockLockRegistry(new Client()), two = new SidelockLockRegistry(new Client());

    private static <T> T elsewhere(Callable<T> work) {
        return CompletableFuture.supplyAsync(() -> {
            try {
                return work.call();
            } catch (Exception error) {
                throw new CompletionException(error);
            }
        }).join();
    }

    @Test void one_thread_of_one_process_holds_a_lock() {
        one.obtain(name).lock();
        assertFalse(two.obtain(name).tryLock(), "another process");
        assertFalse(elsewhere(() -> one.obtain(name).tryLock()), "another thread");
        assertThrows(IllegalMonitorStateException.class, () -> two.obtain(name).unlock());
        long token = one.token(name);
        one.obtain(name).unlock();
        two.obtain(name).lock();
        assertTrue(two.token(name) > token);
        two.obtain(name).unlock();
    }

    @Test void a_thread_can_take_its_lock_again() {
        var lock = one.obtain(name);
        lock.lock();
        assertTrue(one.obtain(name).tryLock());
        lock.unlock();
        assertFalse(two.obtain(name).tryLock(), "it is still locked once");
        lock.unlock();
        assertTrue(two.obtain(name).tryLock());
        two.obtain(name).unlock();
        assertThrows(IllegalMonitorStateException.class, lock::unlock);
    }

    @Test void an_interrupt_ends_a_wait_but_not_that_of_lock() throws Exception {
        one.obtain(name).lock();
        var results = new LinkedBlockingQueue<String>();
        var interruptible = new Thread(() -> {
            try {
                two.obtain(name).lockInterruptibly();
            } catch (InterruptedException ended) {
                results.add("ended");
            }
        });
        var other = new Thread(() -> {
            two.obtain(name).lock();
            two.obtain(name).unlock();
            results.add("locked, and interrupted: " + Thread.currentThread().isInterrupted());
        });
        interruptible.start();
        interruptible.interrupt();
        assertEquals("ended", results.take());
        other.start();
        other.interrupt();
        one.obtain(name).unlock();
        assertEquals("locked, and interrupted: true", results.take());
    }

    @Test void a_try_can_wait_for_more_than_an_hour() throws Exception {
        one.obtain(name).lock();
        var waiter = new FutureTask<>(() -> {
            boolean locked = two.obtain(name).tryLock(2, TimeUnit.DAYS);
            two.obtain(name).unlock();
            return locked;
        });
        new Thread(waiter).start();
        while (!waiter.isDone() && new Client().read(name).queueLength() == 0) Thread.sleep(10);
        one.obtain(name).unlock();
        assertTrue(waiter.get());
    }

    @Test void no_second_thread_works_when_the_sidecar_of_the_first_is_gone(@TempDir Path folder) throws Exception {
        try (var cluster = new Cluster(folder)) {
            Cluster.Sidecar doomed = cluster.sidecar(), other = cluster.sidecar();
            var lock = new SidelockLockRegistry(doomed.client(), Duration.ofHours(1)).obtain(name);
            lock.lock();
            doomed.killAndExpire(other);
            var otherPod = new SidelockLockRegistry(other.client());
            assertFalse(otherPod.obtain(name).tryLock(), "a second thread works");
            lock.unlock(); // the work is done, so the failure is only logged
            assertFalse(otherPod.obtain(name).tryLock(), "the release has arrived");
        }
    }

    @ParameterizedTest @ValueSource(ints = {0, 60})
    void a_lost_lock_is_reported(int expireAfter) throws Exception {
        var lock = new SidelockLockRegistry(new Client(), Duration.ofSeconds(expireAfter)).obtain(name);
        lock.lock();
        Cluster.breakLock(name, true);
        two.obtain(name).lock(); // so it was lost
        two.obtain(name).unlock();
        assertEquals("claim-lost", assertThrows(LockException.class, lock::unlock).code);
        assertTrue(lock.tryLock(20, TimeUnit.SECONDS), "it can be taken anew");
        lock.unlock();
    }

    @Test void spring_elects_leaders_with_it() throws Exception {
        BlockingQueue<String> events = new LinkedBlockingQueue<>();
        var first = candidate("a", new SidelockLockRegistry(new Client(), Duration.ofSeconds(6)), events);
        first.start();
        assertEquals("a leads", events.take());
        var second = candidate("b", two, events);
        second.start();
        Cluster.breakLock(name, false);
        // Spring frees the lock before it reports the end of the lead, so these come in any order. Both may lead again later.
        var wanted = new HashSet<>(Set.of("a stopped", "b leads"));
        while (!wanted.isEmpty()) wanted.remove(events.take());
        first.stop();
        second.stop();
        assertTrue(one.obtain(name).tryLock(20, TimeUnit.SECONDS), "a stop releases the lock");
        one.obtain(name).unlock();
    }

    private LockRegistryLeaderInitiator candidate(String id, SidelockLockRegistry registry, BlockingQueue<String> events) {
        return new LockRegistryLeaderInitiator(registry, new DefaultCandidate(id, name) {
            @Override public void onGranted(Context context) { events.add(id + " leads"); }
            @Override public void onRevoked(Context context) { events.add(id + " stopped"); }
        });
    }
}
