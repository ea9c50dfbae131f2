package dev.sidelock.spring;

import dev.sidelock.Client;
import dev.sidelock.Lease;
import dev.sidelock.LockException;
import dev.sidelock.Request;
import java.time.Duration;
import java.util.Map;
import java.util.Optional;
import java.util.concurrent.ConcurrentHashMap;
import java.util.concurrent.TimeUnit;
import java.util.concurrent.locks.Condition;
import java.util.concurrent.locks.Lock;
import java.util.concurrent.locks.ReentrantLock;
import org.springframework.integration.support.locks.LockRegistry;

/**
 * A registry of Spring Integration whose locks are Sidelock locks. The key of a lock is its name.
 * <p>
 * A lock belongs to a thread, which can take it again. Spring cannot tell that thread of a loss. So each lock is a {@link Lease},
 * which the registry renews: it outlives an outage of the sidecar or the cluster that is shorter than {@code expireAfter}, and the
 * lock of a dead process is free after up to one and a half times that.
 * <p>
 * If a lock is lost all the same, {@code unlock} and a further {@code lock} of the same thread throw a {@link LockException} with
 * the code {@code claim-lost}. Any other failure of {@code unlock} is only logged, because the work is done. {@link #token} returns
 * the fencing token. There are no conditions.
 * <p>
 * {@code unlock} frees the lock at once, also inside a transaction. So lock before the transaction begins, and unlock after its end.
 */
@SuppressWarnings("rawtypes") // LockRegistry has a type parameter since version 7 only
public final class SidelockLockRegistry implements LockRegistry {
    private static final Duration FOREVER = Duration.ofNanos(Long.MAX_VALUE);
    /** The client times longer waits itself, so a policy shortens them instead of refusing them. */
    private static final Duration STATED_WAIT_MAX = Duration.ofHours(1);
    /** After a wait that a policy has ended early. */
    private static final Duration PAUSE = Duration.ofMillis(50);

    private final Client client;
    /** Null if the claims are not durable. */
    private final Duration ttl;
    /** The locks that threads of this process hold or wait for. */
    private final Map<String, Shared> shared = new ConcurrentHashMap<>();

    /** Takes its locks with this client. {@code expireAfter} is 60 s, as in Spring's {@code RedisLockRegistry}. */
    public SidelockLockRegistry(Client client) { this(client, Duration.ofSeconds(60)); }

    /**
     * With {@code expireAfter} of zero, the claims are not durable. They are faster, and free within a second after the process has
     * died, but an outage or a pause of the JVM of some seconds gives the lock to others while its thread works on. Send the
     * {@link #token} then.
     */
    public SidelockLockRegistry(Client client, Duration expireAfter) {
        if (expireAfter.isNegative()) throw new IllegalArgumentException("expireAfter must not be negative");
        this.client = client;
        // A lease is renewed after a third of its time, so two thirds are always left.
        ttl = expireAfter.isZero() ? null : expireAfter.plus(expireAfter.dividedBy(2));
    }

    @Override public Lock obtain(Object key) { return new NamedLock(key.toString()); }

    /** The fencing token of a lock that this thread holds. Send it with every access: the resource refuses smaller ones. */
    public long token(Object key) { return mine(key.toString()).held.lock().token(); }

    private Shared mine(String name) {
        var lock = shared.get(name);
        if (lock != null && lock.local.isHeldByCurrentThread()) return lock;
        throw new IllegalMonitorStateException("this thread does not hold " + name);
    }

    private record Held(dev.sidelock.Lock lock, Runnable release) {}

    private Optional<Held> tryClaim(String name, long waitNanos) throws InterruptedException {
        var request = Request.of(name).waitFor(Duration.ofNanos(waitNanos));
        if (ttl == null) return client.tryLock(request).map(lock -> new Held(lock, lock::close));
        return Lease.tryRenewed(client, request, ttl).map(lease -> new Held(lease.lock(), () -> lease.finish(Duration.ZERO)));
    }

    /** What the threads of this process share of a lock. */
    private static final class Shared {
        /** Decides which thread holds it. */
        final ReentrantLock local = new ReentrantLock();
        /** Guarded by {@code local}. */
        Held held;
        /** How many locks and waits of threads there are. Guarded by the map. */
        int uses;
    }

    private final class NamedLock implements Lock {
        private final String name;

        NamedLock(String name) { this.name = name; }

        @Override public void lock() {
            boolean interrupted = false, locked = false;
            try {
                while (!locked) {
                    try {
                        locked = lockWithin(FOREVER);
                    } catch (InterruptedException ignored) {
                        interrupted = true;
                    }
                }
            } finally {
                if (interrupted) Thread.currentThread().interrupt();
            }
        }

        @Override public void lockInterruptibly() throws InterruptedException {
            while (!lockWithin(FOREVER)) continue;
        }

        @Override public boolean tryLock() {
            try {
                return lockWithin(Duration.ZERO);
            } catch (InterruptedException interrupted) {
                Thread.currentThread().interrupt();
                return false;
            }
        }

        @Override public boolean tryLock(long time, TimeUnit unit) throws InterruptedException {
            return lockWithin(Duration.ofNanos(unit.toNanos(Math.max(time, 0))));
        }

        private boolean lockWithin(Duration patience) throws InterruptedException {
            long end = System.nanoTime() + patience.toNanos();
            var lock = shared.compute(name, (key, known) -> {
                var used = known == null ? new Shared() : known;
                used.uses++;
                return used;
            });
            boolean locked = false;
            try {
                if (!lock.local.tryLock(patience.toNanos(), TimeUnit.NANOSECONDS)) return false;
                try {
                    if (lock.local.getHoldCount() > 1) lock.held.lock().check();
                    else lock.held = claim(end);
                    locked = lock.held != null;
                } finally {
                    if (!locked) lock.local.unlock();
                }
            } finally {
                if (!locked) forget();
            }
            return locked;
        }

        /** Null if others have the lock until the end, as {@link System#nanoTime} has it. */
        private Held claim(long end) throws InterruptedException {
            long began = System.nanoTime();
            var lock = tryClaim(name, Math.max(end - began, 0));
            // Time is left only if a policy has ended the wait. It would refuse a stated wait that is as long.
            long allowed = Duration.ofNanos((System.nanoTime() - began) / 2).withNanos(0).toNanos();
            while (lock.isEmpty() && end - System.nanoTime() > PAUSE.toNanos()) {
                Thread.sleep(PAUSE.toMillis());
                long left = Math.max(end - System.nanoTime(), 0);
                long wait = left > STATED_WAIT_MAX.toNanos() ? left : Math.min(left, allowed);
                lock = tryClaim(name, wait);
            }
            return lock.orElse(null);
        }

        private void forget() { shared.computeIfPresent(name, (key, lock) -> --lock.uses == 0 ? null : lock); }

        @Override public void unlock() {
            var lock = mine(name);
            try {
                if (lock.local.getHoldCount() == 1) lock.held.release().run();
            } finally {
                lock.local.unlock();
                forget();
            }
        }

        @Override public Condition newCondition() {
            throw new UnsupportedOperationException("a distributed lock has no conditions");
        }

        @Override public String toString() { return "SidelockLock[" + name + "]"; }
    }
}
