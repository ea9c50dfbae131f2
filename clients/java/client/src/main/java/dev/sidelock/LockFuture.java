package dev.sidelock;

import java.util.Objects;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.CompletionStage;
import java.util.concurrent.Executor;
import java.util.function.BiConsumer;
import java.util.function.BiFunction;
import java.util.function.Consumer;
import java.util.function.Function;
import java.util.function.Supplier;

/**
 * The future that the app gets for a lock. Reports when a function of the app receives the lock: the JDK skips the function of a
 * stage that is cancelled just after the grant, for example while it waits in the queue of an executor.
 */
final class LockFuture<T> extends WatchedFuture<T> {
    LockFuture(Delivery<T> delivery) { super(delivery); }

    private T take(T value) {
        delivery.take();
        return value;
    }

    private <U> CompletableFuture<U> guarded(Object function, Supplier<CompletableFuture<U>> addStage) {
        Objects.requireNonNull(function);
        var stage = addStage.get();
        synchronized (delivery) {
            if (stage instanceof WatchedFuture<U> watched) watched.isGuarded = true;
        }
        return stage;
    }

    @Override public <U> CompletableFuture<U> thenApply(Function<? super T, ? extends U> function) {
        return guarded(function, () -> super.thenApply(value -> function.apply(take(value))));
    }

    @Override public <U> CompletableFuture<U> thenApplyAsync(Function<? super T, ? extends U> function) {
        return thenApplyAsync(function, defaultExecutor());
    }

    @Override public <U> CompletableFuture<U> thenApplyAsync(Function<? super T, ? extends U> function, Executor executor) {
        return guarded(function, () -> super.thenApplyAsync(value -> function.apply(take(value)), executor));
    }

    @Override public CompletableFuture<Void> thenAccept(Consumer<? super T> action) {
        return guarded(action, () -> super.thenAccept(value -> action.accept(take(value))));
    }

    @Override public CompletableFuture<Void> thenAcceptAsync(Consumer<? super T> action) {
        return thenAcceptAsync(action, defaultExecutor());
    }

    @Override public CompletableFuture<Void> thenAcceptAsync(Consumer<? super T> action, Executor executor) {
        return guarded(action, () -> super.thenAcceptAsync(value -> action.accept(take(value)), executor));
    }

    @Override public <U> CompletableFuture<U> thenCompose(Function<? super T, ? extends CompletionStage<U>> function) {
        return guarded(function, () -> super.thenCompose(value -> function.apply(take(value))));
    }

    @Override public <U> CompletableFuture<U> thenComposeAsync(Function<? super T, ? extends CompletionStage<U>> function) {
        return thenComposeAsync(function, defaultExecutor());
    }

    @Override
    public <U> CompletableFuture<U> thenComposeAsync(Function<? super T, ? extends CompletionStage<U>> function, Executor executor) {
        return guarded(function, () -> super.thenComposeAsync(value -> function.apply(take(value)), executor));
    }

    @Override public <U> CompletableFuture<U> handle(BiFunction<? super T, Throwable, ? extends U> function) {
        return guarded(function, () -> super.handle((value, error) -> function.apply(take(value), error)));
    }

    @Override public <U> CompletableFuture<U> handleAsync(BiFunction<? super T, Throwable, ? extends U> function) {
        return handleAsync(function, defaultExecutor());
    }

    @Override public <U> CompletableFuture<U> handleAsync(BiFunction<? super T, Throwable, ? extends U> function, Executor executor) {
        return guarded(function, () -> super.handleAsync((value, error) -> function.apply(take(value), error), executor));
    }

    @Override public CompletableFuture<T> whenComplete(BiConsumer<? super T, ? super Throwable> action) {
        if (isAddingOwnCallback()) return super.whenComplete(action);
        return guarded(action, () -> super.whenComplete((value, error) -> action.accept(take(value), error)));
    }

    @Override public CompletableFuture<T> whenCompleteAsync(BiConsumer<? super T, ? super Throwable> action) {
        return whenCompleteAsync(action, defaultExecutor());
    }

    @Override public CompletableFuture<T> whenCompleteAsync(BiConsumer<? super T, ? super Throwable> action, Executor executor) {
        return guarded(action, () -> super.whenCompleteAsync((value, error) -> action.accept(take(value), error), executor));
    }
}
