package dev.sidelock;

import java.time.Duration;
import java.util.Optional;
import java.util.concurrent.Future;
import java.util.concurrent.TimeUnit;
import java.util.concurrent.locks.ReentrantLock;
import java.util.regex.Pattern;

/**
 * A lock for work that cannot be told of a loss, as in an integration with another library. Its claim is durable, so the lock
 * outlives an outage of the sidecar or the cluster, and also the death of this process.
 * <p>
 * If a policy allows only a shorter lease, the claim gets the longest one allowed and is renewed, so it outlives only shorter
 * outages. That, and each loss, is logged as a warning of the {@link System.Logger} {@code dev.sidelock}.
 */
public final class Lease {
    /** The API's bounds of a durable lease. */
    private static final long TTL_MS_MIN = 500, TTL_MS_MAX = Duration.ofDays(31).toMillis();
    /** A shorter lease could be over before its grant has arrived. */
    private static final long FIRST_TTL_MS_MIN = 2000;
    private static final Duration RELEASE_AGAIN = Duration.ofSeconds(1);
    /** Only the text of a refusal has the bound. */
    private static final Pattern BOUND = Pattern.compile("(?:at most|between \\d+ and) (\\d{1,18})");

    private final Lock lock;
    /** Guards the fields below, also during a renewal, so that renewals arrive in their order. */
    private final ReentrantLock guard = new ReentrantLock();
    /** The lease of each renewal if the lock is kept until its release, and else 0. */
    private final long renewedMs;
    private long ttlMsMax;
    /** When the lock ends by itself, as {@link System#nanoTime} has it; only without {@link #renewedMs}. */
    private long end;
    /** When the last request was sent. */
    private long asked;
    /** Whether the claim needs no renewal before the end. */
    private volatile boolean isCovered;
    private volatile boolean isOver;
    private volatile Future<?> timer;

    private Lease(Lock lock, long renewedMs, long ttlMsMax, long asked) {
        this.lock = lock;
        this.renewedMs = renewedMs;
        this.ttlMsMax = ttlMsMax;
        this.asked = asked;
    }

    /** Like {@link Client#tryLock}. The lock ends with its release or after this time, whether or not this process lives. */
    public static Optional<Lease> tryFor(Client client, Request request, Duration time) throws InterruptedException {
        return take(client, request, time, false);
    }

    /** Like {@link Client#tryLock}. The lock is renewed until its release, and ends this long after the last renewal. */
    public static Optional<Lease> tryRenewed(Client client, Request request, Duration ttl) throws InterruptedException {
        return take(client, request, ttl, true);
    }

    private static Optional<Lease> take(Client client, Request request, Duration time, boolean isRenewed) throws InterruptedException {
        long wantedMs = Math.max(Request.millis(time), FIRST_TTL_MS_MIN), ttlMsMax = TTL_MS_MAX, asked = System.nanoTime();
        Optional<Lock> lock;
        while (true) {
            long ttlMs = Math.min(wantedMs, ttlMsMax);
            try {
                lock = client.tryLock(request.durable().with("ttl_ms", ttlMs));
                break;
            } catch (LockException error) {
                ttlMsMax = shorter(ttlMs, error);
            }
        }
        if (lock.isEmpty()) return Optional.empty();
        var lease = new Lease(lock.get(), isRenewed ? wantedMs : 0, ttlMsMax, asked);
        lease.begin(time, wantedMs);
        return Optional.of(lease);
    }

    /** The lease to try after a refusal. Throws the refusal if it has another cause. */
    private static long shorter(long refusedMs, LockException refusal) {
        if (!refusal.code.equals("invalid-request") || !refusal.detail.contains("ttl_ms") || refusedMs <= TTL_MS_MIN) throw refusal;
        var bound = BOUND.matcher(refusal.detail);
        long statedMs = bound.find() ? Long.parseLong(bound.group(1)) : Long.MAX_VALUE;
        return Math.max(statedMs < refusedMs ? statedMs : refusedMs / 2, TTL_MS_MIN);
    }

    private void begin(Duration time, long wantedMs) {
        if (!isSafeFor(Math.min(wantedMs, TTL_MS_MAX))) Warning.SHORT_LEASE.logOnce(lock);
        guard.lock();
        try {
            end = endAfter(time);
            isCovered = renewedMs == 0 && wantedMs <= ttlMsMax && isSafeFor(wantedMs);
            plan();
        } finally {
            guard.unlock();
        }
        lock.lost().thenAccept(loss -> {
            if (!isOver && !isExpiry(loss)) Warning.LOST.log(lock, loss.reason);
        });
    }

    /** Allows for the margin of a safe deadline. A policy's {@code max_hold_ms} shows only here. */
    private boolean isSafeFor(long ms) {
        return TimeUnit.NANOSECONDS.toMillis(lock.deadline() - System.nanoTime()) > ms - ms / 20 - 2000;
    }

    private static long endAfter(Duration time) {
        return System.nanoTime() + Math.min(TimeUnit.NANOSECONDS.convert(time), Long.MAX_VALUE / 2);
    }

    /** The safe deadline comes a little before the end that was asked for. */
    private boolean isExpiry(LockException error) { return isCovered && "deadline-passed".equals(error.reason); }

    /** {@return the lock, for its token and its state} Renew and release it only through this lease. */
    public Lock lock() { return lock; }

    /**
     * Lets a lock of {@link #tryFor} end after this time from now, which may be sooner than before. Returns false if it has ended.
     * <p>
     * During an outage, this logs a warning and returns true, and the renewal is repeated in the background. Until that succeeds, the
     * lock is certain only until its {@link Lock#deadline}.
     *
     * @throws LockException if the sidecar refuses the renewal for good; the former end stands then
     */
    public boolean keepFor(Duration time) {
        if (renewedMs != 0) throw new IllegalStateException("this lease is renewed until its release");
        guard.lock();
        try {
            if (isOver || end - System.nanoTime() <= 0) return false;
            long next = endAfter(time);
            renewOrPostpone(Request.millis(time));
            end = next;
            plan();
            return true;
        } catch (LockException error) {
            if (error.isLoss()) return false;
            throw error;
        } finally {
            guard.unlock();
        }
    }

    /** ShedLock never extends a lock again after one failure, although half of its lease is left. */
    private void renewOrPostpone(long wantedMs) {
        try {
            renew(wantedMs);
        } catch (LockException error) {
            if (!error.isWorthRepeating()) throw error;
            lock.check();
            isCovered = false;
            Outage.warn(error);
        }
    }

    private void renew(long wantedMs) {
        lock.check();
        while (true) {
            long ttlMs = Math.min(Math.max(wantedMs, TTL_MS_MIN), ttlMsMax);
            asked = System.nanoTime();
            try {
                Threads.uninterruptibly(() -> {
                    lock.renew(Duration.ofMillis(ttlMs));
                    return null;
                });
                isCovered = renewedMs == 0 && ttlMs >= wantedMs && isSafeFor(wantedMs);
                return;
            } catch (LockException error) {
                ttlMsMax = shorter(ttlMs, error);
            }
        }
    }

    private boolean needsRenewal() { return !isCovered && !lock.lost().isDone(); }

    private void plan() {
        if (timer != null) timer.cancel(false);
        long now = System.nanoTime(), pause = renewedMs == 0 ? end - now : Long.MAX_VALUE;
        if (needsRenewal()) pause = Math.min(pause, nanosUntilRenewal(asked, now, lock.deadline()));
        if (pause != Long.MAX_VALUE && !isOver) timer = Threads.after(pause, this::onTimer);
    }

    /** Counts from the last request, because a slow commit has used up a part of the lease. */
    static long nanosUntilRenewal(long asked, long now, long deadline) {
        return Math.max((deadline - asked) / 3 - (now - asked), Sidecar.RETRY.toNanos());
    }

    private void onTimer() {
        guard.lock();
        try {
            long left = end - System.nanoTime();
            if (isOver) return;
            if (renewedMs == 0 && left <= 0) endOnTime();
            else if (needsRenewal()) renew(renewedMs != 0 ? renewedMs : Request.millis(Duration.ofNanos(left)));
        } catch (LockException error) {
            // A loss is logged. After any other error, the deadline stands until the next attempt.
        } finally {
            plan();
            guard.unlock();
        }
    }

    /** A claim whose own lease ends now is left to expire: the sidecar would count a release after the deadline as a loss. */
    private void endOnTime() {
        if (isCovered && lock.deadline() - System.nanoTime() <= 0) isOver = true;
        else release();
    }

    /**
     * Gives the lock back, on any thread, and throws what {@link Lock#release} throws. If the cluster cannot be reached, the
     * release is repeated in the background, because the lease may be long.
     */
    public void release() {
        isOver = true;
        if (timer != null) timer.cancel(false);
        try {
            lock.free();
        } catch (LockException error) {
            if (error.isWorthRepeating() && lock.deadline() - System.nanoTime() > 0)
                Threads.after(RELEASE_AGAIN.toNanos(), this::releaseAgain);
            if (!isExpiry(error)) throw error;
        }
    }

    /**
     * Like {@link #release}, for work that is done: only a loss is thrown, and any other failure is logged. If the time is positive,
     * this calls {@link #keepFor} instead.
     */
    public void finish(Duration keepFor) {
        lock.afterWork(!lock.isLost(), () -> {
            if (keepFor.isNegative() || keepFor.isZero() || !keepFor(keepFor)) release();
        });
    }

    private void releaseAgain() {
        try {
            release();
        } catch (LockException error) { /* the caller has got the first failure */ }
    }
}
