package dev.sidelock;

import java.util.Objects;
import java.util.concurrent.CancellationException;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.CompletionStage;

/** A block that holds its lock until a stage is complete. */
final class AsyncBlock<T> {
    private final CompletableFuture<T> result = new CompletableFuture<>();

    static <T> CompletableFuture<T> run(CompletableFuture<Lock> granted, Client.Work<? extends CompletionStage<T>, ?> work) {
        var block = new AsyncBlock<T>();
        var loader = Thread.currentThread().getContextClassLoader();
        block.result.whenComplete((value, error) -> granted.cancel(false));
        // Asynchronously, so that the work never runs on the caller's thread, however soon the lock is granted.
        granted.whenCompleteAsync((lock, error) -> {
            Thread.currentThread().setContextClassLoader(loader); // until the end of this task
            if (error != null) block.result.completeExceptionally(error);
            else if (block.result.isDone()) lock.releaseAsync();
            else block.begin(lock, work);
        }, Threads.POOL);
        return block.result;
    }

    /** Takes over a block whose work has returned a stage. The result completes after the release. */
    static <T> CompletableFuture<T> follow(Lock lock, CompletionStage<T> stage) {
        var block = new AsyncBlock<T>();
        block.signalOnCancel(lock);
        block.endWith(lock, stage);
        return block.result;
    }

    private void begin(Lock lock, Client.Work<? extends CompletionStage<T>, ?> work) {
        lock.beginBlock();
        signalOnCancel(lock);
        CompletionStage<T> stage;
        try {
            stage = Objects.requireNonNull(work.run(lock), "the work returned null instead of a stage");
        } catch (Throwable error) {
            stage = CompletableFuture.failedFuture(error);
        }
        endWith(lock, stage);
    }

    private void signalOnCancel(Lock lock) {
        result.whenComplete((value, error) -> {
            if (lock.isInBlock()) lock.cancelBlock();
        });
    }

    private void endWith(Lock lock, CompletionStage<T> stage) {
        lock.detachBlock();
        stage.whenComplete((value, error) -> {
            // Java cancels a future, but not the work behind it.
            if (LockException.unwrap(error) instanceof CancellationException) lock.signal("released");
            end(lock, value, LockException.isSignal(error, lock) ? null : error);
        });
    }

    private void end(Lock lock, T value, Throwable failure) {
        lock.inBackground(() -> {
            lock.endBlock();
            lock.throwIfDurableAndLost();
        }).whenCompleteAsync((done, releaseFailure) -> {
            var error = failure == null ? releaseFailure : failure;
            if (error == null) result.complete(value);
            else result.completeExceptionally(LockException.unwrap(error));
        }, Threads.POOL);
    }
}
