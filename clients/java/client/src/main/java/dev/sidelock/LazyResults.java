package dev.sidelock;

import java.util.Arrays;
import java.util.Set;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.CompletionStage;
import java.util.concurrent.ExecutionException;
import java.util.concurrent.Future;

/** Deals with a result of {@link Client#withLock} whose work is still to come. */
final class LazyResults {
    /** By name, because the app need not have the library. */
    private static final Set<String> PUBLISHERS = Set.of("java.util.concurrent.Flow$Publisher", "org.reactivestreams.Publisher");
    private static final ClassValue<Boolean> IS_PUBLISHER = new ClassValue<>() {
        @Override protected Boolean computeValue(Class<?> type) {
            return PUBLISHERS.contains(type.getName()) || type.getSuperclass() != null && get(type.getSuperclass())
                || Arrays.stream(type.getInterfaces()).anyMatch(this::get);
        }
    };

    private LazyResults() {}

    /** Returns what the caller gets. An incomplete future keeps the block open. */
    @SuppressWarnings("unchecked")
    static <T> T cover(Block block, T result) {
        var lock = block.lock();
        if (result != null && IS_PUBLISHER.get(result.getClass()))
            throw LockException.invalid("a publisher would do its work after the release: subscribe under the lock, and return a future");
        boolean isPlain = result != null && result.getClass() == CompletableFuture.class || result instanceof WatchedFuture;
        if (!isPending(result)) return isPlain ? (T) afterWork((CompletableFuture<?>) result) : result;
        // Programs for release 0.2.0 return such futures, and rely on the release. Holding the lock would deadlock them.
        if (BlockWait.childWaitsFor(lock)) {
            Warning.FUTURE_NOT_LOCKED.logOnce(lock);
            lock.signal("released");
            return result;
        }
        var stage = result instanceof CompletionStage<?> own ? own : whenDone((Future<?>) result);
        var released = AsyncBlock.follow(block, stage);
        return isPlain ? (T) released : result; // the caller may need the exact type
    }

    private static CompletableFuture<?> afterWork(CompletableFuture<?> done) {
        if (!done.isCompletedExceptionally()) return done;
        Throwable thrown = done.handle((value, error) -> error).join(), reported = LockException.afterWork(thrown);
        return reported == thrown ? done : CompletableFuture.failedFuture(reported);
    }

    private static boolean isPending(Object result) {
        try {
            return result instanceof Future<?> future ? !future.isDone() : result instanceof CompletionStage;
        } catch (UnsupportedOperationException minimalStage) {
            return true;
        }
    }

    /** A plain future has no callbacks, so this needs a thread. */
    private static CompletableFuture<Void> whenDone(Future<?> future) {
        return CompletableFuture.runAsync(() -> Threads.uninterruptibly(() -> {
            try {
                return future.get();
            } catch (ExecutionException failed) {
                return null; // the caller has the same future
            }
        }), Threads.POOL);
    }
}
