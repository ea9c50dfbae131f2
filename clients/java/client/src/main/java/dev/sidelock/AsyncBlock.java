package dev.sidelock;

import java.util.Objects;
import java.util.concurrent.CancellationException;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.CompletionStage;
import java.util.concurrent.TimeoutException;

/** A block that holds its lock until a stage is complete. */
final class AsyncBlock<T> {
    private final CompletableFuture<T> result = new CompletableFuture<>();
    /** If so, a complete result asks nothing of the work any more. */
    private volatile boolean isStageComplete;

    static <T> CompletableFuture<T> run(CompletableFuture<Lock> granted, Client.Work<? extends CompletionStage<T>, ?> work) {
        var block = new AsyncBlock<T>();
        var loader = Thread.currentThread().getContextClassLoader();
        block.result.whenComplete((value, error) -> granted.cancel(false));
        // Asynchronously, so that the work never runs on the caller's thread, however soon the lock is granted.
        granted.whenCompleteAsync((lock, error) -> {
            Thread.currentThread().setContextClassLoader(loader); // until the end of this task
            if (error != null) block.result.completeExceptionally(error);
            else if (block.result.isDone()) lock.releaseUnused();
            else block.begin(lock, work);
        }, Threads.POOL);
        return block.result;
    }

    /** Keeps a block open for a stage that its work has returned. */
    static <T> CompletableFuture<T> follow(Block open, CompletionStage<T> stage) {
        var block = new AsyncBlock<T>();
        open.beginFuture();
        block.signalOnCancel(open.lock());
        block.endWith(open.lock(), stage, open::endFuture);
        return block.result;
    }

    private void begin(Lock lock, Client.Work<? extends CompletionStage<T>, ?> work) {
        lock.beginBlock();
        signalOnCancel(lock);
        Runnable release = () -> {
            lock.endBlock();
            lock.throwIfDurableAndLost();
        };
        CompletionStage<T> stage;
        try {
            stage = Objects.requireNonNull(work.run(lock), "the work returned null instead of a stage");
        } catch (Throwable error) {
            end(lock, null, error, release);
            return;
        } finally {
            lock.detachBlock();
        }
        endWith(lock, stage, release);
    }

    private void signalOnCancel(Lock lock) {
        result.whenComplete((value, error) -> {
            if (!isStageComplete) lock.cancelBlock();
        });
    }

    private void endWith(Lock lock, CompletionStage<T> stage, Runnable release) {
        stage.whenComplete((value, error) -> {
            isStageComplete = true;
            var cause = LockException.unwrap(error);
            // A timeout ends no durable lock, so its work need not stop.
            boolean isTimeout = (cause instanceof TimeoutException || isOnTimerOfJdk()) && !lock.isDurable();
            if (isTimeout || cause instanceof CancellationException) Threads.POOL.execute(() -> giveUp(lock, value, cause, release));
            else end(lock, value, error, release);
        });
    }

    /** Only the thread shows that a value is the fallback of {@code completeOnTimeout}. Its name has changed in Java 25. */
    private static boolean isOnTimerOfJdk() {
        var name = Thread.currentThread().getName();
        return name.equals("CompletableFutureDelayScheduler") || name.endsWith("-delayScheduler");
    }

    /**
     * A timeout or a cancellation completes a stage, but does not end the work behind it, and nothing shows when that ends. So the
     * work gets the time of a release from elsewhere. The caller has given up, and does not wait for that.
     */
    private void giveUp(Lock lock, T value, Throwable failure, Runnable release) {
        lock.signal("released");
        Threads.after(Lock.BLOCK_WAIT_MAX.toNanos(), () -> lock.inBackground(release));
        try {
            if (failure == null) lock.checkNotLost();
            complete(value, failure);
        } catch (LockException loss) {
            complete(null, loss);
        }
    }

    private void end(Lock lock, T value, Throwable error, Runnable release) {
        isStageComplete = true;
        var failure = LockException.isSignal(error, lock) ? null : error;
        boolean wasHeld = !lock.isLost(); // now, because the release may have to wait for a worker
        lock.onWorker(() -> lock.afterWork(wasHeld, release))
            .whenCompleteAsync((done, releaseFailure) -> complete(value, failure == null ? releaseFailure : failure), Threads.POOL);
    }

    private void complete(T value, Throwable error) {
        if (error == null) result.complete(value);
        else result.completeExceptionally(LockException.afterWork(LockException.unwrap(error)));
    }
}
