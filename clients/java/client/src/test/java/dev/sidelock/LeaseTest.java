package dev.sidelock;

import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertFalse;
import static org.junit.jupiter.api.Assertions.assertThrows;
import static org.junit.jupiter.api.Assertions.assertTrue;

import dev.sidelock.testing.Cluster;
import java.nio.file.Path;
import java.time.Duration;
import java.util.UUID;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.CopyOnWriteArrayList;
import java.util.concurrent.atomic.AtomicBoolean;
import java.util.function.UnaryOperator;
import java.util.logging.Logger;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.Timeout;
import org.junit.jupiter.api.io.TempDir;

@Timeout(120)
class LeaseTest {
    private static final Duration HOUR = Duration.ofHours(1);

    private final Request request = Request.of("lease/" + UUID.randomUUID());

    private static void awaitRenewal(Lock lock) throws InterruptedException {
        for (long first = lock.deadline(); lock.deadline() == first; Thread.sleep(20)) lock.check();
    }

    private static Duration safeFor(Lease lease) { return Duration.ofNanos(lease.lock().deadline() - System.nanoTime()); }

    @Test void a_lease_that_a_policy_shortens_is_renewed(@TempDir Path folder) throws Exception {
        try (var cluster = new Cluster(folder)) {
            var sidecar = cluster.sidecar();
            cluster.setPolicy("lease/", "{\"ttl_ms\": {\"max\": 9000}}", sidecar);
            var lease = Lease.tryFor(sidecar.client(), request, HOUR).orElseThrow();
            awaitRenewal(lease.lock());
            assertTrue(lease.keepFor(HOUR));
            awaitRenewal(lease.lock());
            assertTrue(Lease.tryFor(sidecar.client(), request, HOUR).isEmpty());
            lease.release();
        }
    }

    @Test void the_end_of_the_maximum_hold_is_logged(@TempDir Path folder) throws Exception {
        var logger = Logger.getLogger("dev.sidelock");
        var logged = new CompletableFuture<Void>();
        logger.setFilter(line -> line.getMessage().contains("was lost") && line.getMessage().contains("lease/") && logged.complete(null));
        try (var cluster = new Cluster(folder)) {
            var sidecar = cluster.sidecar();
            cluster.setPolicy("lease/", "{\"max_hold_ms\": 4000}", sidecar);
            var lease = Lease.tryFor(sidecar.client(), request, HOUR).orElseThrow();
            logged.get();
            assertFalse(lease.keepFor(HOUR));
        } finally {
            logger.setFilter(null);
        }
    }

    @Test void a_time_beyond_the_longest_lease_gets_the_longest() throws Exception {
        var lease = Lease.tryFor(new Client(), request, Duration.ofDays(1_000_000)).orElseThrow();
        assertEquals(30, safeFor(lease).toDays());
        lease.release();
    }

    @Test void a_renewed_lease_goes_on() throws Exception {
        var lease = Lease.tryRenewed(new Client(), request, Duration.ofSeconds(9)).orElseThrow();
        awaitRenewal(lease.lock());
        lease.release();
    }

    @Test void a_slow_commit_shortens_the_pause_before_the_next_renewal() {
        long second = Duration.ofSeconds(1).toNanos();
        assertEquals(3 * second, Lease.nanosUntilRenewal(0, 0, 9 * second));
        assertEquals(second, Lease.nanosUntilRenewal(0, 2 * second, 9 * second));
        assertEquals(Sidecar.RETRY.toNanos(), Lease.nanosUntilRenewal(0, 4 * second, 9 * second));
    }

    @Test void an_extension_during_an_outage_is_repeated() throws Exception {
        var isAway = new AtomicBoolean();
        try (var relay = new Relay(sent -> sent.startsWith("POST") && isAway.get() ? Relay.refusal(503, "") : sent, answer -> answer)) {
            var lease = Lease.tryFor(relay.client(), request, Duration.ofSeconds(9)).orElseThrow();
            isAway.set(true);
            assertTrue(lease.keepFor(HOUR));
            assertTrue(safeFor(lease).toSeconds() < 9);
            isAway.set(false);
            awaitRenewal(lease.lock());
            assertTrue(safeFor(lease).toMinutes() > 50);
            lease.release();
        }
    }

    @Test void the_planned_end_is_a_loss_only_if_the_work_outlasts_it() throws Exception {
        var losses = new CopyOnWriteArrayList<String>();
        UnaryOperator<String> record = sent -> {
            if (sent.contains("Prefer: lost")) losses.add(sent);
            return sent;
        };
        try (var relay = new Relay(record, answer -> answer)) {
            var lease = Lease.tryFor(relay.client(), request, Duration.ofSeconds(2)).orElseThrow();
            // The second lease gives the timer of the first one time to run.
            Lease.tryFor(new Client(), request.waitForever(), Duration.ofSeconds(2)).orElseThrow().lock().lost().get();
            assertTrue(losses.isEmpty(), losses.toString());
            lease.release();
            while (losses.isEmpty()) Thread.sleep(20);
        }
    }

    @Test void a_failed_release_is_repeated() throws Exception {
        var isBack = new CompletableFuture<Void>();
        try (var relay = new Relay(sent -> sent.startsWith("DELETE") && !isBack.isDone() ? null : sent, answer -> answer)) {
            var lease = Lease.tryFor(relay.client(), request, HOUR).orElseThrow();
            assertEquals("sidecar-unreachable", assertThrows(LockException.class, lease::release).code);
            isBack.complete(null);
            new Client().lock(request.waitForever()).release();
        }
    }
}
