package dev.sidelock.shedlock;

import static org.assertj.core.api.Assertions.assertThat;
import static org.assertj.core.api.Assertions.assertThatThrownBy;
import static org.assertj.core.api.Assertions.fail;

import dev.sidelock.Client;
import dev.sidelock.Request;
import dev.sidelock.testing.Cluster;
import java.nio.file.Path;
import java.time.Clock;
import java.time.Duration;
import java.time.ZoneOffset;
import java.util.List;
import java.util.UUID;
import net.javacrumbs.shedlock.core.ClockProvider;
import net.javacrumbs.shedlock.core.DefaultLockingTaskExecutor;
import net.javacrumbs.shedlock.core.ExtensibleLockProvider;
import net.javacrumbs.shedlock.test.support.AbstractExtensibleLockProviderIntegrationTest;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.Timeout;
import org.junit.jupiter.api.io.TempDir;

/** ShedLock's own tests of a provider, against the sidecar in SIDELOCK_URL. */
class SidelockLockProviderTest extends AbstractExtensibleLockProviderIntegrationTest {
    private final Client client = new Client();

    @Override protected ExtensibleLockProvider getLockProvider() { return new SidelockLockProvider(client); }

    /** A lock that has just expired may be on its way back, so this waits for it. */
    @Override protected void assertUnlocked(String name) {
        try {
            client.lock(Request.of(name).waitFor(Duration.ofSeconds(20))).release();
        } catch (InterruptedException error) {
            throw new AssertionError(error);
        }
    }

    @Override protected void assertLocked(String name) {
        assertThatThrownBy(() -> client.lock(Request.of(name))).hasMessageStartingWith("lock-held");
    }

    /** The kit allows 100 ms for the end of the minimum hold. That is a log entry, which a busy machine delays for longer. */
    @Test @Override public void shouldLockAtLeastFor() {
        long began = System.nanoTime();
        getLockProvider().lock(lockConfig(LOCK_NAME1, Duration.ofHours(1), LOCK_AT_LEAST_FOR)).orElseThrow().unlock();
        assertUnlocked(LOCK_NAME1);
        assertThat(Duration.ofNanos(System.nanoTime() - began)).isGreaterThanOrEqualTo(LOCK_AT_LEAST_FOR);
    }

    /** Only the cluster keeps a minimum hold of more than a day, so this one does not depend on the sidecar. */
    @Test void the_cluster_keeps_lock_at_least_for() {
        var month = Duration.ofDays(31);
        var configuration = lockConfig("monthly/" + UUID.randomUUID(), month, month);
        getLockProvider().lock(configuration).orElseThrow().unlock();
        assertLocked(configuration.getName());
    }

    @Test void a_fake_clock_of_the_app_costs_no_lock() {
        var name = "fake-clock/" + UUID.randomUUID();
        var lock = getLockProvider().lock(lockConfig(name, Duration.ofHours(1), Duration.ZERO)).orElseThrow();
        ClockProvider.setClock(Clock.fixed(ClockProvider.now().plus(Duration.ofDays(1)), ZoneOffset.UTC));
        try {
            var extended = lock.extend(Duration.ofHours(1), Duration.ZERO).orElseThrow();
            assertLocked(name);
            extended.unlock();
            assertUnlocked(name);
        } finally {
            ClockProvider.setClock(Clock.systemUTC());
        }
    }

    @Test @Timeout(120) void a_task_does_not_run_twice_when_its_sidecar_is_gone(@TempDir Path folder) throws Exception {
        try (var cluster = new Cluster(folder)) {
            Cluster.Sidecar doomed = cluster.sidecar(), other = cluster.sidecar();
            var configurations = List.of(lockConfig("plain", Duration.ofHours(1), Duration.ZERO),
                lockConfig("at least", Duration.ofHours(1), Duration.ofSeconds(1)));
            var provider = new SidelockLockProvider(doomed.client());
            for (var configuration : configurations) provider.lock(configuration).orElseThrow();
            provider.lock(lockConfig("extended", Duration.ofSeconds(8), Duration.ZERO)).orElseThrow()
                .extend(Duration.ofHours(1), Duration.ZERO).orElseThrow();
            doomed.killAndExpire(other);
            var otherPod = new DefaultLockingTaskExecutor(new SidelockLockProvider(other.client()));
            for (var name : List.of("plain", "at least", "extended"))
                otherPod.executeWithLock((Runnable) () -> fail("a second run of " + name), lockConfig(name));
        }
    }

    @Test @Timeout(120) void the_lock_of_a_dead_pod_ends_after_lock_at_most_for(@TempDir Path folder) throws Exception {
        try (var cluster = new Cluster(folder)) {
            Cluster.Sidecar doomed = cluster.sidecar(), other = cluster.sidecar();
            new SidelockLockProvider(doomed.client()).lock(lockConfig("job", Duration.ofSeconds(5), Duration.ZERO)).orElseThrow();
            doomed.process().destroyForcibly().waitFor();
            other.client().lock(Request.of("job").waitForever()).release();
        }
    }

    @Test @Timeout(120) void a_finished_task_succeeds_without_its_sidecar(@TempDir Path folder) throws Throwable {
        try (var cluster = new Cluster(folder)) {
            var doomed = cluster.sidecar();
            var executor = new DefaultLockingTaskExecutor(new SidelockLockProvider(doomed.client()));
            var task = executor.executeWithLock(() -> doomed.process().destroyForcibly().waitFor(), lockConfig("job"));
            assertThat(task.wasExecuted()).isTrue();
            assertThatThrownBy(() -> doomed.client().read("job")).hasMessageStartingWith("sidecar-unreachable");
        }
    }

    @Test void the_call_site_is_that_of_the_app() throws Throwable {
        var executor = new DefaultLockingTaskExecutor(getLockProvider());
        var holders = executor.executeWithLock(() -> client.read(LOCK_NAME1).holders(), lockConfig(LOCK_NAME1)).getResult();
        assertThat(holders.get(0).app().get("call_site")).startsWith("SidelockLockProviderTest.java:");
    }

    @Test void without_a_sidecar_it_does_not_pretend_that_the_lock_is_taken() {
        var provider = new SidelockLockProvider(new Client("unix:/nobody/there"));
        assertThatThrownBy(() -> provider.lock(lockConfig(LOCK_NAME1))).hasMessageStartingWith("sidecar-unreachable");
    }
}
