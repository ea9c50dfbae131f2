package dev.sidelock.shedlock;

import dev.sidelock.Client;
import dev.sidelock.Lock;
import dev.sidelock.LockException;
import dev.sidelock.Request;
import java.time.Duration;
import java.util.Optional;
import java.util.concurrent.Future;
import net.javacrumbs.shedlock.core.AbstractSimpleLock;
import net.javacrumbs.shedlock.core.ExtensibleLockProvider;
import net.javacrumbs.shedlock.core.LockConfiguration;
import net.javacrumbs.shedlock.core.SimpleLock;

/**
 * Runs the scheduled tasks of ShedLock under Sidelock locks of the same names.
 * <p>
 * If the process of a running task dies, its lock is free within a second. So {@code lockAtMostFor} matters only for tasks that
 * hang, and can be generous.
 * <p>
 * With {@code lockAtLeastFor}, at most 31 days, the lock is durable: it stays closed for that time, even if the process and its
 * sidecar end. If the process dies later, the lock is free after its lease: 10 s, unless a policy has another default. If only an
 * extension has a {@code lockAtLeastFor}, that holds as long as the process lives.
 */
public final class SidelockLockProvider implements ExtensibleLockProvider {
    private final Client client;

    /** Takes its locks with this client. */
    public SidelockLockProvider(Client client) { this.client = client; }

    /** Tries once. Throws a {@link LockException} if it cannot find out whether the lock is free. */
    @Override public Optional<SimpleLock> lock(LockConfiguration configuration) {
        boolean isDurable = !configuration.getLockAtLeastFor().isZero();
        var request = Request.of(configuration.getName());
        try {
            return client.tryLock(isDurable ? request.durable().minHold(configuration.getLockAtLeastFor()) : request)
                .map(lock -> new HeldLock(configuration, lock, isDurable ? new Renewer(lock) : null, Duration.ZERO));
        } catch (InterruptedException interrupted) {
            Thread.currentThread().interrupt();
            return Optional.empty();
        }
    }

    private static Future<?> releaseAfter(Duration time, Lock lock) {
        return Timers.after(time, () -> {
            try {
                lock.release();
            } catch (LockException error) { /* it is lost, or ends with its lease */ }
        });
    }

    private static final class HeldLock extends AbstractSimpleLock {
        private final Lock lock;
        /** Null unless the lock is durable. */
        private final Renewer renewer;
        private final long since = System.nanoTime();
        /** How long {@link #unlock} leaves the lock closed. For the first lockAtLeastFor, the cluster does that. */
        private final Duration atLeast;
        private final Future<?> expiry;

        HeldLock(LockConfiguration configuration, Lock lock, Renewer renewer, Duration atLeast) {
            super(configuration);
            this.lock = lock;
            this.renewer = renewer;
            this.atLeast = atLeast;
            expiry = releaseAfter(configuration.getLockAtMostFor(), lock);
        }

        private Duration age() { return Duration.ofNanos(System.nanoTime() - since); }

        @Override protected void doUnlock() {
            expiry.cancel(false);
            var left = atLeast.minus(age());
            if (left.isNegative() || left.isZero()) {
                lock.release();
            } else {
                if (renewer != null) renewer.renewLast(left);
                releaseAfter(left, lock);
            }
        }

        @Override protected Optional<SimpleLock> doExtend(LockConfiguration next) {
            boolean isOver = !expiry.cancel(false) || age().compareTo(lockConfiguration.getLockAtMostFor()) >= 0;
            if (isOver || lock.lost().isDone()) {
                lock.release();
                return Optional.empty();
            }
            return Optional.of(new HeldLock(next, lock, renewer, next.getLockAtLeastFor()));
        }
    }
}
