package dev.sidelock;

import java.util.ArrayDeque;
import java.util.ArrayList;
import java.util.List;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.CompletionStage;
import java.util.concurrent.ExecutionException;
import java.util.concurrent.TimeUnit;
import java.util.concurrent.TimeoutException;

/**
 * The future of a lock, or a stage that depends on it. Records who waits for it, because a timeout or a cancellation of a stage
 * does not reach the stage before it. The monitor of the {@link Delivery} guards all fields.
 */
class WatchedFuture<T> extends CompletableFuture<T> {
    final Delivery<?> delivery;
    /** Those from before the grant. */
    final List<WatchedFuture<?>> dependents = new ArrayList<>();
    /** Whether the function of this stage reports its start to the delivery. */
    boolean isGuarded;
    private int blockedThreads;
    /** Callbacks that are not the app's, such as the one with which {@code orTimeout} cancels its timer. */
    private int ownCallbacks;
    private boolean addsOwnCallback;
    /** Whether a {@code get} has ended early. */
    private boolean wasLeft;
    /** Whether the app has shown that it keeps this future, and so may use it at any time. */
    private boolean isKept;

    WatchedFuture(Delivery<?> delivery) { this.delivery = delivery; }

    /** Whether a result of this future can still reach anybody. */
    final boolean isAwaited() {
        var open = new ArrayDeque<WatchedFuture<?>>(List.of(this));
        for (WatchedFuture<?> stage; (stage = open.poll()) != null;) {
            if (stage.isComplete()) continue;
            if (stage.isAwaitedDirectly()) return true;
            open.addAll(stage.dependents);
        }
        return false;
    }

    /**
     * The last stage of a chain runs its function even if nobody waits for it. {@code allOf} and {@code anyOf} call no method of
     * their arguments, so only the count shows them.
     */
    final boolean isAwaitedDirectly() {
        return blockedThreads > 0 || isKept || getNumberOfDependents() > dependents.size() + ownCallbacks
            || dependents.isEmpty() && !(wasLeft && delivery.isFutureOfLock(this));
    }

    /** Like {@link #isDone}, but does not count as a use by the app. */
    final boolean isComplete() { return super.isDone(); }

    /** Adds a callback that awaits nothing. */
    final void onEnd(Runnable callback) { withOwnCallback(() -> super.whenComplete((value, error) -> callback.run())); }

    private CompletableFuture<T> withOwnCallback(Runnable call) {
        synchronized (delivery) {
            addsOwnCallback = true;
            try {
                call.run();
            } finally {
                addsOwnCallback = false;
            }
        }
        return this;
    }

    final boolean isAddingOwnCallback() { return Thread.holdsLock(delivery) && addsOwnCallback; }

    /** Every method that adds a dependent stage calls this. */
    @Override public final <U> CompletableFuture<U> newIncompleteFuture() {
        synchronized (delivery) {
            if (addsOwnCallback) ownCallbacks++;
            else delivery.onUse(this);
            if (addsOwnCallback || isComplete() || delivery.isGranted()) return new CompletableFuture<>();
            var dependent = new WatchedFuture<U>(delivery);
            dependents.add(dependent);
            return dependent;
        }
    }

    @Override public final CompletableFuture<T> orTimeout(long timeout, TimeUnit unit) {
        return withOwnCallback(() -> super.orTimeout(timeout, unit));
    }

    @Override public final CompletableFuture<T> completeOnTimeout(T value, long timeout, TimeUnit unit) {
        return withOwnCallback(() -> super.completeOnTimeout(value, timeout, unit));
    }

    /** A copy exists so that its timeout leaves the work of this stage alone. The future of the lock itself has no work. */
    @Override public final CompletableFuture<T> copy() {
        synchronized (delivery) {
            isKept |= !delivery.isFutureOfLock(this);
        }
        return super.copy();
    }

    /** An app that polls would miss each grant, unless its second claim stays. */
    private void use() {
        synchronized (delivery) {
            isKept |= delivery.onUse(this);
        }
    }

    @Override public final boolean isDone() {
        use();
        return super.isDone();
    }

    @Override public final T getNow(T absent) {
        use();
        return super.getNow(absent);
    }

    @Override public final CompletableFuture<T> toCompletableFuture() {
        use();
        return this;
    }

    @Override public final CompletionStage<T> minimalCompletionStage() {
        use();
        return super.minimalCompletionStage();
    }

    @Override public final T join() {
        beginWait();
        return super.join();
    }

    @Override public final T get() throws InterruptedException, ExecutionException {
        beginWait();
        try {
            return super.get();
        } catch (InterruptedException interrupted) {
            if (tryLeave()) throw interrupted;
            Thread.currentThread().interrupt();
            return super.get();
        }
    }

    @Override public final T get(long timeout, TimeUnit unit) throws InterruptedException, ExecutionException, TimeoutException {
        beginWait();
        try {
            return super.get(timeout, unit);
        } catch (InterruptedException | TimeoutException early) {
            if (tryLeave()) throw early;
            if (early instanceof InterruptedException) Thread.currentThread().interrupt();
            return super.get();
        }
    }

    /** Only {@link #tryLeave} ends a wait: after the completion, nobody reads the count. */
    private void beginWait() {
        synchronized (delivery) {
            use();
            blockedThreads++;
        }
    }

    /** Returns false, and only after the completion, if the lock is on its way to this thread. */
    private boolean tryLeave() {
        synchronized (delivery) {
            blockedThreads--;
            wasLeft = true;
            if (!delivery.isGranted() || !delivery.isFutureOfLock(this)) return true;
        }
        super.handle((value, error) -> null).join();
        return false;
    }
}
