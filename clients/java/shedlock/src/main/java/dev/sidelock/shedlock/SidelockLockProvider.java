package dev.sidelock.shedlock;

import dev.sidelock.Client;
import dev.sidelock.Lease;
import dev.sidelock.LockException;
import dev.sidelock.Request;
import java.time.Duration;
import java.util.Optional;
import net.javacrumbs.shedlock.core.AbstractSimpleLock;
import net.javacrumbs.shedlock.core.ExtensibleLockProvider;
import net.javacrumbs.shedlock.core.LockConfiguration;
import net.javacrumbs.shedlock.core.SimpleLock;

/**
 * Runs the scheduled tasks of ShedLock under Sidelock locks of the same names.
 * <p>
 * ShedLock cannot tell a task that its lock is lost. So, as with its other providers, the lock stays until the task ends or
 * {@code lockAtMostFor} is over, even if the sidecar, the cluster or this process fails. {@link Lease} has the exceptions.
 * {@code lockAtLeastFor} can be up to 31 days. If the release after a task fails, that is logged, and the task succeeds.
 * <p>
 * For tasks with {@code @Transactional}, state {@code @EnableSchedulerLock(order = 0)}. Otherwise ShedLock may unlock before the commit.
 */
public final class SidelockLockProvider implements ExtensibleLockProvider {
    private final Client client;

    /** Takes its locks with this client. */
    public SidelockLockProvider(Client client) { this.client = client; }

    /** Tries once. Throws a {@link LockException} if it cannot find out whether the lock is free. */
    @Override public Optional<SimpleLock> lock(LockConfiguration configuration) {
        var request = Request.of(configuration.getName());
        if (!configuration.getLockAtLeastFor().isZero()) request = request.minHold(configuration.getLockAtLeastFor());
        try {
            return Lease.tryFor(client, request, configuration.getLockAtMostFor())
                .map(lease -> new HeldLock(configuration, lease, Duration.ZERO));
        } catch (InterruptedException interrupted) {
            Thread.currentThread().interrupt();
            return Optional.empty();
        }
    }

    private static final class HeldLock extends AbstractSimpleLock {
        private final Lease lease;
        private final long since = System.nanoTime();
        /** How long {@link #unlock} leaves the lock closed. The first lockAtLeastFor is the claim's minimum hold instead. */
        private final Duration atLeast;

        HeldLock(LockConfiguration configuration, Lease lease, Duration atLeast) {
            super(configuration);
            this.lease = lease;
            this.atLeast = atLeast;
        }

        @Override protected void doUnlock() { lease.finish(atLeast.minusNanos(System.nanoTime() - since)); }

        @Override protected Optional<SimpleLock> doExtend(LockConfiguration next) {
            try {
                if (!lease.keepFor(next.getLockAtMostFor())) return Optional.empty();
            } catch (LockException error) {
                throw LockException.afterWork(error); // ShedLock passes it on to the caller of the task
            }
            return Optional.of(new HeldLock(next, lease, next.getLockAtLeastFor()));
        }
    }
}
