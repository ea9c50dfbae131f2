package dev.sidelock;

import java.time.Duration;
import java.util.concurrent.CancellationException;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.TimeUnit;
import java.util.function.Function;

/**
 * Passes a granted lock to the app's future, or gives it back if all who waited have given up. Only a lock that the app has never
 * seen is given back. Reachability cannot decide that: an app may drop a lock to hold it until its exit, and a collection can be
 * hours away.
 */
final class Delivery<T> {
    /** A paused future is checked for {@code allOf} and {@code anyOf}, which call none of its methods. Then it fails. */
    private static final Duration CHECK_EVERY = Duration.ofSeconds(1), PAUSE_MAX = Duration.ofMinutes(1);

    private enum State {
        WAITING,
        /** Nobody awaited the grant. The future is incomplete, and claims again if the app returns to it. */
        PAUSED,
        /** Only guarded stages await the lock, and none has begun. */
        OFFERED,
        /** The app may have seen the lock. */
        TAKEN,
        /** The stages that were offered the lock have all ended without it. */
        REVOKED
    }

    private final LockFuture<T> future = new LockFuture<>(this);
    private final PendingLock pending;
    private final Duration pauseMax;
    /** Guarded by this. */
    private State state = State.WAITING;
    /** Completes at the end of a pause. Guarded by this. */
    private CompletableFuture<Void> resumed;

    private Delivery(PendingLock pending, Duration pauseMax) {
        this.pending = pending;
        this.pauseMax = pauseMax;
    }

    /** Returns the app's future. Call it before the start of the pending lock. */
    static CompletableFuture<Lock> of(PendingLock pending) { return of(pending, lock -> lock, error -> null); }

    /** {@code fallback} returns the value that stands for an error, or null if the future is to fail. */
    static <T> CompletableFuture<T> of(PendingLock pending, Function<Lock, T> wrap, Function<Throwable, T> fallback) {
        return of(pending, wrap, fallback, PAUSE_MAX);
    }

    static <T> CompletableFuture<T> of(PendingLock pending, Function<Lock, T> wrap, Function<Throwable, T> fallback, Duration pauseMax) {
        var delivery = new Delivery<T>(pending, pauseMax);
        var future = delivery.future;
        pending.askBeforeGrant(delivery::onGrant);
        future.onEnd(() -> pending.result.cancel(false));
        pending.result.whenComplete((lock, error) -> {
            if (error == null) delivery.deliver(lock, wrap.apply(lock));
            else delivery.fail(error, fallback.apply(error));
        });
        return future;
    }

    /** Returns null if the app wants the lock now, and otherwise what completes when it wants the lock again. */
    private synchronized CompletableFuture<Void> onGrant() {
        if (!future.isAwaited()) {
            state = State.PAUSED;
            resumed = new CompletableFuture<>();
            planCheck(resumed, System.nanoTime() + pauseMax.toNanos());
            return resumed;
        }
        boolean isGuarded = future.dependents.stream().allMatch(stage -> stage.isGuarded || stage.isComplete());
        state = isGuarded && !future.isAwaitedDirectly() ? State.OFFERED : State.TAKEN;
        return null;
    }

    private void planCheck(CompletableFuture<Void> pause, long end) {
        Threads.TIMER.schedule(() -> check(pause, end), CHECK_EVERY.toNanos(), TimeUnit.NANOSECONDS);
    }

    private synchronized void check(CompletableFuture<Void> pause, long end) {
        if (pause.isDone() || future.isComplete()) return;
        if (future.isAwaited()) resume();
        else if (end - System.nanoTime() > 0) planCheck(pause, end);
        else Threads.POOL.execute(() -> pending.result.completeExceptionally(
            new LockException("wait-timeout", "the lock was given back, because nobody waited for its future any more", true)));
    }

    private void resume() {
        state = State.WAITING;
        resumed.complete(null);
    }

    private void deliver(Lock lock, T value) {
        CompletableFuture<?>[] offered;
        synchronized (this) {
            offered = state == State.OFFERED ? future.dependents.toArray(CompletableFuture<?>[]::new) : null;
        }
        if (!future.complete(value)) lock.releaseUnused();
        else if (offered != null) CompletableFuture.allOf(offered).whenComplete((done, error) -> revokeUnlessTaken(lock));
    }

    private synchronized void revokeUnlessTaken(Lock lock) {
        if (state != State.OFFERED) return;
        state = State.REVOKED;
        future.obtrudeException(revocation());
        lock.releaseUnused();
    }

    private static CancellationException revocation() {
        return new CancellationException("the lock was given back, because all stages that waited for it had ended");
    }

    private void fail(Throwable error, T fallback) {
        if (fallback == null) future.completeExceptionally(error);
        else future.complete(fallback);
    }

    /** A function of the app is about to get the result. Throws if it comes too late, in which case its stage is complete. */
    synchronized void take() {
        if (state == State.REVOKED) throw revocation();
        if (state == State.OFFERED) state = State.TAKEN;
    }

    // The callers of the methods below hold this monitor.

    /** The app uses the future of the lock, or a stage. Returns whether that has ended a pause. */
    boolean onUse(WatchedFuture<?> stage) {
        if (state == State.OFFERED && stage == future) state = State.TAKEN;
        if (state != State.PAUSED || stage.isComplete()) return false;
        resume();
        return true;
    }

    boolean isGranted() { return state != State.WAITING && state != State.PAUSED; }

    boolean isFutureOfLock(WatchedFuture<?> stage) { return stage == future; }
}
