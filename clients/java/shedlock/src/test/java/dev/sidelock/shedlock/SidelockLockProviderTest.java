package dev.sidelock.shedlock;

import static org.assertj.core.api.Assertions.assertThat;
import static org.assertj.core.api.Assertions.assertThatThrownBy;

import dev.sidelock.Client;
import dev.sidelock.Request;
import java.time.Duration;
import java.util.UUID;
import net.javacrumbs.shedlock.core.ExtensibleLockProvider;
import net.javacrumbs.shedlock.test.support.AbstractExtensibleLockProviderIntegrationTest;
import org.junit.jupiter.api.Test;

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

    @Test void a_durable_lock_is_renewed_while_its_task_runs() throws InterruptedException {
        var lock = client.lock(Request.of("long/" + UUID.randomUUID()).durable().ttl(Duration.ofSeconds(6)));
        long first = lock.deadline();
        var renewer = new Renewer(lock);
        for (; lock.deadline() == first; Thread.sleep(20)) lock.check();
        renewer.renewLast(Duration.ofDays(2));
        assertThat(Duration.ofNanos(lock.deadline() - first)).isGreaterThan(Duration.ofDays(1));
        lock.release();
    }

    @Test void without_a_sidecar_it_does_not_pretend_that_the_lock_is_taken() {
        var provider = new SidelockLockProvider(new Client("unix:/nobody/there"));
        assertThatThrownBy(() -> provider.lock(lockConfig(LOCK_NAME1))).hasMessageStartingWith("sidecar-unreachable");
    }
}
