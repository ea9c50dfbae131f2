package dev.sidelock;

import java.time.Duration;
import java.util.HashMap;
import java.util.List;
import java.util.Map;
import java.util.Objects;
import java.util.Set;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.ConcurrentHashMap;
import java.util.concurrent.Executor;
import java.util.concurrent.Future;
import java.util.concurrent.TimeUnit;

/** The client's state of one claim, from its request to its release. The monitor of its {@link Keeper} guards it. */
final class KeptClaim {
    /** For the release of a lost claim, whose sidecar may hang. The claim ends with its lease anyway. */
    private static final Duration LOST_RELEASE_MAX = Duration.ofSeconds(1);
    private static final Duration FAKE_SAFE_FOR = Duration.ofDays(1);
    private static final Map<ReentryKey, KeptClaim> REENTRANT = new ConcurrentHashMap<>();

    /** Equal for the requests that share a re-entrant claim. */
    record ReentryKey(Keeper keeper, Thread thread, Set<?> locksAndModes) {}

    final String id;
    /** Of its locks. */
    final List<?> names;
    final boolean isDurable;
    private final boolean isAsyncRelease;
    private final Keeper keeper;
    /** Null unless the claim is re-entrant. */
    private final ReentryKey reentry;
    /** The locks that are not released; several after a re-entry. Each has null until the app asks for its future. */
    private final Map<Lock, CompletableFuture<LockException>> locks = new HashMap<>();
    /** The answer to the request or to the last renewal; null until the grant. */
    private volatile Claim granted;
    private volatile long deadline;
    private long due, halfDue;
    /** Callers get copies, with their own stack trace. */
    private LockException loss;
    /** Completes when the app's callbacks for the loss have run. */
    private volatile CompletableFuture<Void> lossReported = CompletableFuture.completedFuture(null);
    /** A loss for the work, but the renewals go on while the work winds down. */
    private volatile boolean isReleasedById;
    /** Whether the app never got the lock, so that no minimum hold applies. */
    private volatile boolean isUnused;
    private volatile boolean isFake;
    private Future<?> alarm;
    /** Of the last request or renewal; null before the first. */
    private ClientStream stream;

    KeptClaim(Keeper keeper, String id, Request request, ReentryKey reentry) {
        this.keeper = keeper;
        this.id = id;
        names = request.names();
        isDurable = request.isDurable();
        isAsyncRelease = request.isAsyncRelease();
        this.reentry = reentry;
    }

    /** Returns the stream under which to request the claim. That stream stays open for the claim, even if it is retired meanwhile. */
    ClientStream chooseStream() {
        synchronized (keeper) {
            return stream = keeper.stream();
        }
    }

    /** Returns the lock of a claim that was granted under this stream. */
    Lock start(Claim answer, ClientStream boundTo, Thread owner) {
        synchronized (keeper) {
            var lock = newLock(owner);
            granted = answer;
            keeper.recordGrant(this);
            stream = boundTo;
            setDeadline(answer.deadline());
            if (isDurable) {
                keeper.retire(this);
                return lock;
            }
            if (reentry != null) REENTRANT.put(reentry, this);
            if (!keeper.isCurrent(boundTo)) keeper.wakeBy(System.nanoTime());
            return lock;
        }
    }

    /** Returns the lock of a claim that no sidecar knows. */
    Lock startFake(Map<String, Long> tokens) {
        synchronized (keeper) {
            isFake = true;
            granted = new Claim(id, "granted", null, System.nanoTime(), FAKE_SAFE_FOR.toNanos(), tokens);
            deadline = granted.deadline();
            return newLock(Thread.currentThread());
        }
    }

    /** A further lock of the claim with this key; null if there is no such claim. Throws if it is lost. */
    static Lock reenter(ReentryKey key) {
        synchronized (key.keeper()) {
            var claim = REENTRANT.get(key);
            // A thread that has left the lock to a future has gone on to other tasks.
            return claim == null || claim.locks.keySet().stream().allMatch(Lock::isDetached) ? null : claim.newLock(key.thread());
        }
    }

    private Lock newLock(Thread owner) {
        throwIfLostForWork();
        var lock = new Lock(this, owner);
        locks.put(lock, null);
        return lock;
    }

    Executor workers() { return keeper.workers; }

    Map<String, Long> tokens() { return granted.tokens(); }

    long deadline() { return deadline; }

    /** Completes the future if the claim is lost before the release of this lock. */
    void reportLossTo(Lock lock, CompletableFuture<LockException> future) {
        synchronized (keeper) {
            if (isLost()) future.complete(loss.copy());
            else locks.replace(lock, future);
            if (isDurable && loss == null) setAlarm();
        }
    }

    /** Reads the clock, because the alarm is late after a pause of the process. */
    boolean isLost() {
        synchronized (keeper) {
            if (loss == null && !locks.isEmpty() && System.nanoTime() - deadline >= 0) {
                lose(LockException.lost("deadline-passed"));
                keeper.abandon(this);
            }
            return loss != null;
        }
    }

    void throwIfLost() {
        if (isLost()) throw loss.copy();
    }

    void markReleasedById() { isReleasedById = true; }

    void markUnused() { isUnused = true; }

    void throwIfLostForWork() {
        throwIfLost();
        if (isReleasedById) throw LockException.lost("released");
    }

    /** A loss is final: the client no longer keeps the claim alive. */
    void lose(LockException error) {
        synchronized (keeper) {
            if (loss != null || granted != null && locks.isEmpty()) return;
            loss = error.copy();
            stopKeeping();
            keeper.retire(this);
            // The app's callbacks may block.
            lossReported = CompletableFuture.allOf(locks.values().stream().filter(Objects::nonNull)
                .map(future -> CompletableFuture.runAsync(() -> future.complete(error.copy()), Threads.POOL))
                .toArray(CompletableFuture<?>[]::new));
        }
    }

    /** Loses the claims, and waits for the app's callbacks. The wait has a limit, because a callback may be waiting for this thread. */
    static void breakForTest(List<KeptClaim> claims) {
        for (var claim : claims) claim.lose(LockException.lost("broken"));
        var reported = claims.stream().map(claim -> claim.lossReported).toArray(CompletableFuture<?>[]::new);
        Threads.await(CompletableFuture.allOf(reported), Lock.BLOCK_WAIT_MAX);
    }

    void releaseInBackground() { keeper.cleanUp(this, ""); }

    void renew(Duration ttl) throws InterruptedException {
        if (isFake) return;
        try {
            var answer = keeper.sidecar.renew(id, ttl);
            acceptRenewal(answer);
            if (answer.isEarly()) acceptRenewal(keeper.sidecar.refresh(answer));
        } catch (LockException error) {
            if (error.isLoss()) lose(error);
            throw error;
        }
    }

    private void acceptRenewal(Claim answer) {
        synchronized (keeper) {
            throwIfLost();
            if (locks.isEmpty() || answer.sent() - granted.sent() < 0) return; // overtaken by another thread
            granted = answer;
            setDeadline(answer.deadline());
        }
    }

    /** Ends the hold of one lock, and with the last one the claim. Throws what the sidecar answers. Can be repeated. */
    void release(Lock lock) {
        var path = Sidecar.claimPath(id);
        boolean wasLost, hasEnded = false;
        synchronized (keeper) {
            wasLost = isLost();
            locks.remove(lock);
            if (!locks.isEmpty() || isFake) return;
            stopKeeping();
            if (reentry != null) REENTRANT.remove(reentry, this);
            if (isUnused) path += "?unused=true";
            else if (!isDurable) path += "?client=" + stream.clientId(); // saves the event of this release
        }
        // The sidecar may not know of the loss, and would count a release.
        var headers = wasLost && !isUnused ? "Prefer: lost\r\n" : isAsyncRelease ? "Prefer: respond-async\r\n" : "";
        if (!wasLost) keeper.awaitCancellations(names);
        try {
            keeper.sidecar.release(path, headers, wasLost ? LOST_RELEASE_MAX : Sidecar.ANSWER_MAX);
            hasEnded = true;
        } finally {
            if (!hasEnded) keeper.abandon(this);
            keeper.retire(this);
        }
    }

    // The callers of the methods below hold the keeper's monitor.

    List<Lock> locks() { return List.copyOf(locks.keySet()); }

    boolean isGranted() { return granted != null; }

    boolean isBoundTo(ClientStream other) { return stream == other; }

    /** Whether the claim waits, is held, or has a deadline in the future. */
    boolean needsStream() { return keeper.keeps(id) || isGranted() && deadline - System.nanoTime() > 0; }

    long nanosUntilDue(ClientStream current, long now) {
        if (granted == null) return Long.MAX_VALUE;
        return isBoundTo(current) ? due - now : 0;
    }

    /** Whether this round extends the claim. It does from half way to being due, so that batches form. */
    boolean joinRound(ClientStream current, long now) {
        if (granted == null || isBoundTo(current) && now - halfDue < 0 || isLost()) return false;
        planExtension(); // in case this one fails
        return true;
    }

    void extend(ClientStream boundTo, long promised) {
        stream = boundTo;
        if (!isLost() && promised - deadline > 0) setDeadline(promised);
    }

    private void setDeadline(long next) {
        deadline = next;
        setAlarm();
        if (!isDurable) planExtension();
    }

    /** A durable lock needs an alarm only if the app awaits its loss. It would keep the timer's thread for up to a month. */
    private void setAlarm() {
        if (alarm != null) alarm.cancel(false);
        if (isDurable && locks.values().stream().allMatch(Objects::isNull)) return;
        alarm = Threads.TIMER.schedule(this::isLost, deadline - System.nanoTime(), TimeUnit.NANOSECONDS);
    }

    private void planExtension() {
        long now = System.nanoTime(), third = Math.max((deadline - now) / 3, Sidecar.RETRY.toNanos());
        due = now + third;
        halfDue = now + third / 2;
        keeper.wakeBy(due);
    }

    private void stopKeeping() {
        keeper.remove(this);
        if (alarm != null) alarm.cancel(false);
    }
}
